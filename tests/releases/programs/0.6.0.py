"""Written for 0.6.0: reads the pages of `web-home`, previews a replacement, and redoes a correction."""

import nextscale

project = nextscale.Project(home="web-home")
pages = list(project.webdataset("web/interleaved"))
(change,) = project.replace("rose", "tulip", whole_words=True, dry_run=True)
redone = project.redo()
(image,) = nextscale.load(home="web-home", device="cpu").generate("roses photo", seed=1)

print(len(pages), sum("1.png" in page for page in pages), change["new"], redone, image.size, sep="; ")
