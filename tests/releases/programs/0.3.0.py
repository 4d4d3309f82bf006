"""Written for 0.3.0: reads the views in the packs of `photos-home`, and samples with explicit options."""

import nextscale

project = nextscale.Project(home="photos-home")
packs = project.packs("pretrain")
views = {document.views for pack in packs for document in pack.documents}
images = sum(1 for _ in project.webdataset())

model = nextscale.load("photos-exported", device="cpu")
options = {"guidance": 1.5, "final_guidance": 2.0, "top_k": 8, "top_p": 0.9, "temperature": 0.7}
first, second = model.generate("roses photo", n=2, seed=3, **options)
(repeated,) = model.generate("roses photo", seed=3, **options)
description = model.describe(first, text_temperature=0.5, max_text=4)

print(images, views, first.size, first.tobytes() == repeated.tobytes() != second.tobytes(), type(description))
