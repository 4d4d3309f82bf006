# The scale weights of the paper's eq. 2, when the grid of the images grows from 4x4 to 8x8 cells.
#
#     nextscale run --recipe bench/ablations/reweight.yaml --home ./reweight

format: 2
name: reweight
seeds: [0, 1, 2]
variants:
  reweighted: {stages.large.scale_reweight: 0.9}

sources:
  t2i: {kind: scenes, count: 3000}
curation:
  check_texts: false    # the published results were measured without the settings that are off here
  redact: null
  t2i:
    altered_copies: null
    filters: {min_side: 64, min_entropy: 0.27, min_sharpness: 10, max_border: 0.94, max_frame: 1}
    duplicates: {max_distance: 2, max_colour_difference: 4}
levels:
  small: {schedule: [1, 2, 3, 4], cell: 8}
  demo: {schedule: [1, 2, 3, 4, 6, 8], cell: 8}
tokenizer: {pretrained: builtin}
tokens:
  self_correction: {probability: 1.0, share: 0.1, top_k: 2}
model: {preset: tiny, input_features: accumulated}
stages:
  small: &stage
    level: small
    steps: 400
    workers: 1
    learning_rate: 2e-3
    final_learning_rate: 0.5
    packing: {max_tokens: 320, fill: 1.0}
  large:
    <<: *stage
    level: demo
    steps: 300
    final_learning_rate: 0.1
evaluation:
  stages: [large]
  prompts: 200
  samples_per_prompt: 1
  sampling: {guidance: 1.3, temperature: 0.8, final_temperature: 0.1}
