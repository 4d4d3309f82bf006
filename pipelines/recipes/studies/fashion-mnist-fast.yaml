# yaml-language-server: $schema=../recipe.schema.json
# Fashion-MNIST (Zalando Research, MIT licence) in ten minutes on one core: grey product photographs of 28x28 pixels.
#
#     python -m bench.data.fashion_data /usr/share/datasets/fashion-mnist ./fashion-mnist --images 20000
#     nextscale run --recipe fashion-mnist-fast
#     nextscale generate "ankle boot" -o boot.png
#
# docs/results/baselines.md#against-var-and-diffusion has the results; demo.yaml explains each section.

format: 3
name: fashion-mnist-fast
seed: 0

sources:                # only a third of the images: encoding the others would leave less time for training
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
  sizes: {codebook_size: 512, pixel_width: 16, multipliers: [1], latent_channels: 32, encoder_channels: 16, decoder_blocks: 0}
  level: "28"
  workers: 1
  checkpoint_every: 1000
  losses:
    l1: 0.3
    perceptual: 0       # off: LPIPS needs VGG-16's weights
    margin: 0.3         # keeps the background black
  codebook_fit: damped
  pixel: {steps: 2000, learning_rate: 1e-2, warmup_steps: 20}

tokens:
  batch_size: 64        # encoding such small images one at a time would be nearly all overhead
  workers: 1
  prefetch: 0
  self_correction: {probability: 0}

model:
  preset: tiny
  sizes: {hidden: 96, layers: 2, heads: 2, kv_heads: 2, intermediate: 256}
  input_features: accumulated
  extra_inputs: [position, neighbours, prompt]
  separate_heads: true

stages:
  pretrain:
    level: "28"
    steps: 2360
    packs_per_step: 1
    workers: 1
    optimizer: muon
    learning_rate: 2e-2
    decay: 0.6          # if you raise `steps`, training resumes from the last checkpoint before the decay
    final_learning_rate: 0.02
    checkpoint_every: 1000
    packing: {max_tokens: 1216, fill: 1.0, held_out: 0.01}

evaluation:
  stages: [pretrain]
  prompts: [t-shirt, trouser, pullover, dress, coat, sandal, shirt, sneaker, bag, ankle boot]
  samples_per_prompt: 8
  sampling: {guidance: 1.6, temperature: 1.3, final_temperature: 0.1}

metrics:
  encoder_size: 56
  text_encoder: null    # not needed: the benchmark's own classifier checks the classes
