# Single changes to a short training on generated scenes: the inputs of a scale, self-correction, experts, and
# the choices that a recipe has to make. To run only some, delete the others.
#
#     nextscale run --recipe bench/ablations/small-model.yaml --home ./small-model

format: 2
name: small-model
seeds: [0, 1, 2]
variants:
  residual: {model.input_features: residual}
  corrected: {tokens.self_correction.share: 0.6, tokens.self_correction.probability: 1}
  residual_corrected:
    model.input_features: residual
    tokens.self_correction.share: 0.6
    tokens.self_correction.probability: 1
  experts: {model.experts: 8, model.active_experts: 2}
  # The steps of these three take about as long as the baseline's.
  hidden_128: {model.sizes: {hidden: 128, heads: 2, intermediate: 341}, stages.pretrain.steps: 560}
  layers_8: {model.sizes: {layers: 8}, stages.pretrain.steps: 230}
  scales_4: {levels.demo.schedule: [1, 2, 4, 8], stages.pretrain.steps: 390}
  batches_of_4: {stages.pretrain.packs_per_step: 1, stages.pretrain.steps: 700}
  scenes_500: {sources.t2i.count: 500}
  constant_rate: {stages.pretrain.decay: 0}
  lower_rate: {stages.pretrain.learning_rate: 7e-4}
  higher_rate: {stages.pretrain.learning_rate: 5e-3}

sources:
  t2i: {kind: scenes, count: 8000}
curation:
  check_texts: false    # the published results were measured without the settings that are off here
  redact: null
  t2i:
    altered_copies: null
    filters: {min_side: 64, min_entropy: 0.27, min_sharpness: 10, max_border: 0.94, max_frame: 1}
    duplicates: {max_distance: 2, max_colour_difference: 4}
levels:
  demo: {schedule: [1, 2, 3, 4, 6, 8], cell: 8}
tokenizer: {pretrained: builtin}
tokens:
  self_correction: {probability: 0, top_k: 4}
model: {preset: tiny, input_features: accumulated}
stages:
  pretrain:
    level: demo
    steps: 350
    packs_per_step: 2
    workers: 1
    learning_rate: 2e-3
    warmup_steps: 7
    final_learning_rate: 0.05
    caption_dropout: 0
    checkpoint_every: 100
    packing: {max_tokens: 640, fill: 1.0}
evaluation:
  stages: [pretrain]
  prompts: 400
  samples_per_prompt: 1
  sampling: {guidance: 1, temperature: 0.6, final_temperature: 0.1}
