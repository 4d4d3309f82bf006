# Drawn scenes of 64 pixels, and models that train in seconds. docs/reference/recipe.md explains the keys.
name: large
sources:
  t2i: {kind: scenes, count: 60, size: 64, seed: 1}
curation:
  t2i:
    filters: {min_side: 32, min_entropy: 0.1, min_sharpness: 1, max_border: 0.99, max_frame: 1}
levels:
  "64": {schedule: [1, 2, 4], cell: 16}
tokenizer:
  preset: tiny
  level: "64"
  batch_size: 4
  workers: 1
  losses: {perceptual: 0}
  min_psnr: 0.1
  min_codebook_use: 0.01
  semantic: {steps: 10, batch_size: 8, warmup_steps: 1, side: 32}
  pixel: {steps: 10, warmup_steps: 1}
  joint: {steps: 10, warmup_steps: 1}
  decoder: {steps: 10, warmup_steps: 1}
tokens:
  self_correction: {top_k: 4}
model: {preset: tiny}
stages:
  pretrain:
    level: "64"
    steps: 10
    packs_per_step: 2
    workers: 1
    learning_rate: 1e-3
    warmup_steps: 1
    packing: {max_tokens: 256}
