# yaml-language-server: $schema=../recipe.schema.json
# The paper's Figure 8 at small scale: does a transformer learn faster on codes with a semantic branch?
#
#     nextscale run --recipe ablation-tokenizer --home ./tokenizers
#
# docs/reference/evaluation.md#ablations explains variants and seeds.

format: 3
name: ablation-tokenizer
seeds: [0, 1, 2]
variants:
  single_branch: {tokenizer.joint: null}

sources:
  t2i: {kind: scenes, count: 4000, shard_records: 4000}

inference: {reduced_decoding: null}

curation:
  check_texts: false    # the published results were measured without the settings that are off here
  redact: null
  t2i:
    altered_copies: null
    filters: {min_side: 64, min_entropy: 0.27, min_sharpness: 10, max_border: 0.94, max_frame: 1}
    duplicates: {max_distance: 2, max_colour_difference: 4}

levels:
  demo: {schedule: [1, 2, 3, 4, 6, 8], cell: 8}

tokenizer:              # both variants start from builtin's tokenizer, and share the training of the pixel branch
  preset: scenes
  level: demo
  workers: 1
  batch_size: 8
  losses: {perceptual: 0}
  semantic: {start_from: builtin/semantic, steps: 2, batch_size: 64, learning_rate: 1e-6, warmup_steps: 1, side: 64}
  pixel: {start_from: builtin/joint, steps: 100, learning_rate: 1e-4, warmup_steps: 10}
  joint: {start_from: builtin/joint, steps: 60, learning_rate: 1e-4, warmup_steps: 10}

tokenizer_evaluation: {pictures: 64}

tokens:
  self_correction: {probability: 1.0, share: 0.1, top_k: 2}

model:
  preset: tiny
  sizes: {hidden: 128, heads: 2, intermediate: 384}
  input_features: accumulated

stages:
  pretrain:
    level: demo
    steps: 500
    packs_per_step: 1
    workers: 1
    optimizer: muon
    learning_rate: 3e-3
    warmup_steps: 30
    final_learning_rate: 0.05
    decay: 0.4
    checkpoint_every: 100   # also measures the held-out loss
    packing: {max_tokens: 640, fill: 1.0}

evaluation:
  stages: [pretrain]
  prompts: 120
  samples_per_prompt: 1
  sampling: {guidance: 1.3, temperature: 0.6, final_temperature: 0.1}
