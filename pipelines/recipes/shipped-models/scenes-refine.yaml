# yaml-language-server: $schema=../recipe.schema.json
# A small diffusion decoder for the codes of the shipped model `builtin`. It shows how the parts fit
# together, but trains too briefly to decode as well as the tokenizer: see docs/reference/tokenizer.md#the-diffusion-decoder.
#
#     nextscale run --recipe scenes-refine --select group:diffusion
#
# demo.yaml explains the other sections.

format: 3
name: scenes-refine
seed: 0

sources:
  t2i: {kind: scenes, count: 4000, size: 128, hold_out: true, seed: 40}   # twice the size of the level

inference: {reduced_decoding: null}

curation:
  check_texts: false    # the published results were measured without the settings that are off here
  redact: null
  t2i:
    altered_copies: null
    filters: {min_side: 64, min_entropy: 0.2, min_sharpness: 2, max_border: 0.94, max_frame: 1}
    duplicates: {max_distance: 2, max_colour_difference: 4}

levels:
  demo: {schedule: [1, 2, 3, 4, 6, 8], cell: 8}

# In a recipe of your own, write `tokenizer: {pretrained: builtin}`. The trainings below do not change the
# tokenizer. Removing them would make the results of existing homes stale.
tokenizer:
  preset: scenes
  level: demo
  workers: 1
  batch_size: 8
  losses: {perceptual: 0}
  semantic: {start_from: builtin/semantic, steps: 1, learning_rate: 1e-9}
  pixel: {start_from: builtin/joint, steps: 1, learning_rate: 1e-9}
  joint: {start_from: builtin/joint, steps: 1, learning_rate: 1e-9}
  decoder: {start_from: builtin/decoder, steps: 1, learning_rate: 1e-9}

diffusion:
  backbone: {kind: small}   # a new UNet on pixels; `unet` and `flux` start from published models
  level: demo
  base: {steps: 4000, learning_rate: 2e-3}         # 64x64 pixels, as the tokenizer decodes them
  upsampling: {steps: 1000, learning_rate: 1e-3}   # 128x128, from the same codes
  sampling: {steps: 8}

model:
  preset: tiny
  input_features: accumulated

stages:                 # one step that changes nothing, so that the home has a model to generate with
  copy:
    start_from: builtin/transformer
    level: demo
    steps: 1
    workers: 1
    dialogue: true
    learning_rate: 1e-9
    warmup_steps: 0
    packing: {max_tokens: 320}

evaluation:
  stages: [copy]
  refine: true          # the diffusion decoder generates the images
  samples_per_prompt: 1
  sampling: {guidance: 1.3, temperature: 0.8, final_temperature: 0.1}
