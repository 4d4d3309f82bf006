# yaml-language-server: $schema=../recipe.schema.json
# Fashion-MNIST (Zalando Research, MIT licence): 60,000 grey product photographs of 28x28 pixels, in ten classes.
#
#     python -m bench.data.fashion_data /usr/share/datasets/fashion-mnist ./fashion-mnist     # idx files to Parquet
#     nextscale run --recipe fashion-mnist
#     nextscale generate "ankle boot" -o boot.png
#
# The two trainings are sized for about nine minutes on one core. To train longer, multiply `tokenizer.pixel.steps` and
# `stages.pretrain.steps`. fashion-mnist-fast.yaml learns faster; demo.yaml explains each section.

format: 3
name: fashion-mnist
seed: 0

sources:
  t2i: {kind: parquet, uri: ./fashion-mnist}

inference: {reduced_decoding: null}

curation:
  check_texts: false    # the published results were measured without the settings that are off here
  redact: null
  t2i:
    altered_copies: null
    filters:
      min_side: 28
      min_entropy: 0.5  # a few images are nearly all black
      max_border: 1     # off: the black background is not a border
      max_frame: 1      # off: the black background is not a letterbox

levels:
  "28":
    schedule: [1, 2, 4, 7]   # 70 tokens
    cell: 4

tokenizer:              # only the pixel branch, without a semantic one
  preset: scenes
  sizes: {codebook_size: 512, multipliers: [1], latent_channels: 32, decoder_channels: 48}
  level: "28"
  workers: 1
  batch_size: 32
  checkpoint_every: 500
  losses:
    perceptual: 0       # off: LPIPS needs VGG-16's weights
    clamp: true         # keeps the background black
  codebook_fit: damped
  pixel:
    steps: 1500
    learning_rate: 2e-3

tokens:
  batch_size: 32        # encoding such small images one at a time would be nearly all overhead
  self_correction: {probability: 0}

model:
  preset: tiny
  sizes: {hidden: 128, layers: 3, heads: 2, kv_heads: 2, intermediate: 352}
  input_features: accumulated
  extra_inputs: [position, neighbours]
  separate_heads: true

stages:
  pretrain:
    level: "28"
    steps: 2280
    packs_per_step: 1
    workers: 1
    learning_rate: 2e-3
    warmup_steps: 50
    decay: 0.6          # if you raise `steps`, training resumes from the last checkpoint before the decay
    final_learning_rate: 0.02
    scale_reweight: 0.5
    checkpoint_every: 570
    packing:
      max_tokens: 1024
      fill: 1.0
      held_out: 0.005

evaluation:
  stages: [pretrain]
  prompts: [t-shirt, trouser, pullover, dress, coat, sandal, shirt, sneaker, bag, ankle boot]
  samples_per_prompt: 8
  sampling: {guidance: 1.5, temperature: 0.7}

metrics:
  encoder_size: 56
  text_encoder: null    # not needed: the benchmark's own classifier checks the classes
