"""Written for 0.5.0: reads the layers, splits and corrections of `unified-home`, and edits with its model."""

import nextscale

project = nextscale.Project(home="unified-home")
(steps,) = project.recipe("stages.pretrain_large.steps")
reasons = project.catalogue("t2i/captioned", ["reason"])["reason"].to_pylist()
corrected = project.catalogue("t2i/corrected", ["reason"])["reason"].to_pylist()

model = nextscale.load("unified-exported", device="cpu")
(edited,) = model.edit(model.generate("roses photo", seed=1)[0], "Make it black and white.", seed=1)

print(
    steps["value"],
    steps["layer"],
    reasons.count("test_split"),
    corrected.count("rejected_by_user"),
    edited.size,
)
