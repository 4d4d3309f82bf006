"""Written for 0.4.0: reads the label and the table of `passes-home`, and samples from its model by name."""

import nextscale

project = nextscale.Project(home="passes-home")
label = project.label("first")
records = project.catalogue("t2i/captioned", ["source", "status"])

(image,) = nextscale.load("passes-exported", device="cpu").generate("roses", seed=1)
states = {one.state for one in project.status()} - {"outdated"}

print(label["note"], label["pinned"], records.num_rows, records["source"][0].as_py()[:14], image.size, states)
