"""Written for 0.2.0: inspects `home`, takes a training step on its packs, and generates."""

import nextscale
from nextscale.jobs.common.formats.token_readers import PackReader

project = nextscale.Project("recipe.yaml", home="home")
table = project.catalogue("t2i/filtered", columns=["status"])
packs = project.packs("alignment")
model = nextscale.load("home", stage="pretrain", device="cpu")
(image,) = model.generate("a red circle", seed=0)
(edited,) = model.edit(image, "Make it blue.")
report = model.transformer(packs[0].batch)
(report.loss_sum / report.weight_sum).backward()
try:
    project.catalogue("t2i/filterd")
except nextscale.UserError as error:
    is_suggested = "t2i/filtered" in error.fix

kept = table["status"].to_pylist().count("kept")
print(kept, len(packs), len(PackReader(project.folders("packs/alignment"))), edited.size, is_suggested)
