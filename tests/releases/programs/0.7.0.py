"""Written for 0.7.0: reads the shared photos of `shared-home`, and asks for its current model."""

import nextscale

project = nextscale.Project(home="shared-home")
photos = list(project.webdataset("t2i/captioned"))
model = project.current_model()
(image,) = nextscale.load(home="shared-home", device="cpu").generate("rose", seed=1)

print(len(photos), sorted(project.datasets()), model, image.size, sep="; ")
