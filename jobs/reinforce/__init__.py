"""Post-train the transformer with GRPO on the coarse scales of its images (paper 3.2.5).

Read `run.py` first, which has the training step. `rollouts.py` supplies it with scored samples, `rewards.py`
has the reward models, and `actors.py` runs both on separate Ray actors if the recipe asks for that.
`compare.py` is the job that scores the model before and after the training.
`reliability.py` tests the rewards before the first step.

Terms of this package:

- A *group* is the set of samples for one prompt, within which advantages are computed. An *order* describes a
  group that is to be generated.
- A *round* is one batch of groups, on which `updates` optimizer steps are taken.
- A *sample* consists of the codes of the trained coarse scales. Each of its *completions* adds the fine
  scales, which gives an image to score.
- A *judge* is a reward model.
- The *lag* is the number of rounds by which the weights that generate the samples trail the trained weights.
"""
