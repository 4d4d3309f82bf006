# Fine-tune the built-in model on a source of this package, with its filter and its captioner; then reinforce it
# with its reward, and measure it with its benchmark:
#
#     pip install .    # optional: a package beside the recipe is found as it is
#     nextscale run --recipe recipe.yaml --select t2i/captioned    # without --select: all of it
#
# See docs/reference/extending.md.

name: my_plugins

model:
  pretrained: builtin

sources:
  t2i: {target: "my_plugins.sources:dots", options: {count: 48}, shards: 2}

curation:
  t2i:
    scores:
      blue: {target: "my_plugins.scores:color_share", options: {color: blue}, max: 0.2}
    captioner: {target: "my_plugins.scores:Captioner"}

stages:
  finetune:
    steps: 100
    packs_per_step: 2
    packing: {held_out: 0, min_balance: 0}

reinforcement:
  level: demo
  prompts: [a red circle, a green star, a blue square]
  steps: 20
  prompts_per_step: 3
  learning_rate: 1e-3
  rewards:
    color: {target: "my_plugins.judges:more_color"}

benchmarks:
  colors: {target: "my_plugins.judges:RightColor", stages: [finetune, rl]}
