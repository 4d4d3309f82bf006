# yaml-language-server: $schema=../recipe.schema.json
# cifar-10.yaml with the paper's architecture: dual codebook, residual inputs, one head, self-correction.
#
#     curl -O https://www.cs.toronto.edu/~kriz/cifar-10-binary.tar.gz
#     python -m bench.data.cifar_data cifar-10-binary.tar.gz ./cifar-10 --images 30000
#     nextscale run --recipe cifar-10-paper
#     nextscale generate ship -o ship.png
#
# docs/results/baselines.md#against-var-and-diffusion has the results; demo.yaml explains each section.

format: 3
name: cifar-10-paper
seed: 0

sources:
  t2i: {kind: parquet, uri: ./cifar-10}

inference: {reduced_decoding: null}

curation:
  check_texts: false    # the published results were measured without the settings that are off here
  redact: null
  t2i:
    altered_copies: null
    filters: {min_side: 32, min_sharpness: 0, max_border: 1, max_frame: 1}

levels:
  "32": {schedule: [1, 2, 4, 8], cell: 4}   # 85 tokens

tokenizer:
  preset: thumbnails
  level: "32"
  workers: 1
  checkpoint_every: 1000
  losses: {l1: 0.3, perceptual: 0}
  codebook_fit: damped
  semantic: {steps: 300, side: 32}
  pixel: {steps: 2400, learning_rate: 1e-2, warmup_steps: 20}
  joint: {steps: 600, learning_rate: 1e-3}

tokens:
  batch_size: 64
  workers: 1
  prefetch: 0

model:
  preset: tiny
  sizes: {hidden: 128, layers: 2, heads: 2, kv_heads: 2, intermediate: 336}

stages:
  pretrain:
    level: "32"
    steps: 3400
    packs_per_step: 1
    workers: 1
    optimizer: muon
    learning_rate: 2e-2
    decay: 0.6
    final_learning_rate: 0.02
    checkpoint_every: 1000
    packing: {max_tokens: 1456, fill: 1.0, held_out: 0.01}

evaluation:
  stages: [pretrain]
  prompts: [airplane, automobile, bird, cat, deer, dog, frog, horse, ship, truck]
  samples_per_prompt: 8
  sampling: {guidance: 2.2, final_temperature: 0.6}

metrics: {encoder_size: 56, text_encoder: null}
