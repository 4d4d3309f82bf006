# The whole pipeline on 32x32 pictures, with a few steps per training, for tests.
format: 2
name: tiny
sources:
  t2i: {kind: scenes, count: 60, size: 32, shard_records: 30}
curation:
  t2i:
    filters: {min_side: 32, min_entropy: 0.1, min_sharpness: 1, max_border: 0.99, max_frame: 1}
levels:
  tiny: {schedule: [1, 2], cell: 16}
tokenizer:
  preset: tiny
  level: tiny
  batch_size: 4
  workers: 1
  checkpoint_every: 2
  losses: {perceptual: 0}
  min_psnr: 0.1
  min_codebook_use: 0.01
  semantic: {steps: 4, batch_size: 8, warmup_steps: 1, checkpoint_every: 2, side: 32}
  pixel: {steps: 4, warmup_steps: 1}
  joint: {steps: 4, warmup_steps: 1, adversarial_start: 2}
  decoder: {steps: 4, warmup_steps: 1}
tokens:
  self_correction: {top_k: 4}
model: {preset: tiny}
stages:
  alignment:
    level: tiny
    trainable: new
    steps: 4
    packs_per_step: 4
    workers: 1
    learning_rate: 1e-3
    warmup_steps: 1
    checkpoint_every: 1
    packing: {max_tokens: 128}
  pretrain_256:
    level: tiny
    steps: 12             # few, but enough to clearly reduce the loss of the coarse scales
    packs_per_step: 4
    workers: 1
    learning_rate: 3e-3
    warmup_steps: 1
    checkpoint_every: 4
    packing: {max_tokens: 128}
evaluation:
  stages: [pretrain_256]
  samples_per_prompt: 1
