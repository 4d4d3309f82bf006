# yaml-language-server: $schema=../recipe.schema.json
# The last training of the shipped model `builtin`: stories, and two groups of shapes in one image.
#
#     nextscale run --recipe scenes-stories --home ./stories
#     nextscale export --home ./stories -o my-model

format: 3
name: scenes-stories
seed: 0

sources:
  t2i: {kind: scenes, count: 11000, hold_out: true, seed: 30, groups: 0.35}
  edit:
    kind: scene_edits
    count: 5000
    hold_out: true
    seed: 31
    wrong: 0
    tasks: {add: 5, recolour: 5, move: 5, remove: 3, replace: 1, background: 1}
  video: {kind: scene_videos, count: 700, hold_out: true, seed: 33, only: object}

include: {paper-7b: [curation.video.classes]}
inference: {reduced_decoding: null}

curation:
  check_texts: false    # the published results were measured without the settings that are off here
  redact: null
  t2i:
    altered_copies: null
    filters:
      min_side: 64
      min_entropy: 0.27
      min_sharpness: 10
      max_border: 0.94
      max_frame: 1
    duplicates:
      max_distance: 2
      max_colour_difference: 4
  understanding:        # an image, followed by its caption or by questions and answers about it
    rewritten: 0
    knowledge: 0.04
    inverted: 0.3
    text_rich: null
  edit:
    met: 0              # keeps all edits: the source already has the tasks in the right proportions
  video:
    crop_bars: false
  thinking:
    share: 0.04

levels:
  small:
    schedule: [1, 2, 3, 4]
    cell: 8
  demo:
    schedule: [1, 2, 3, 4, 6, 8]
    cell: 8
    max_frames: 3

# In a recipe of your own, write `tokenizer: {pretrained: builtin}`. The trainings below do not change the
# tokenizer. Removing them would make the results of existing homes stale.
tokenizer:
  preset: scenes
  level: demo
  workers: 1
  losses:
    perceptual: 0
  min_psnr: 25
  min_codebook_use: 0.5
  semantic: {start_from: builtin/semantic, steps: 1, learning_rate: 1e-9}
  pixel: {start_from: builtin/joint, steps: 1, learning_rate: 1e-9}
  joint: {start_from: builtin/joint, steps: 1, learning_rate: 1e-9}
  decoder: {start_from: builtin/decoder, steps: 1, learning_rate: 1e-9}

tokens:
  self_correction:
    probability: 1.0
    share: 0.1
    top_k: 2

model:
  preset: tiny
  input_features: accumulated

stages:
  stories:
    start_from: builtin/transformer
    level: demo
    steps: 1800
    packs_per_step: 2
    workers: 1
    mixture:
      t2i: 0.44
      understanding: 0.09
      edit: 0.31
      video: 0.145
      thinking: 0.015
    dialogue: true
    learning_rate: 1e-3
    warmup_steps: 50
    final_learning_rate: 0.02
    decay: 0.5
    scale_reweight: 0.5
    checkpoint_every: 200
    keep_every: 600     # keeps a checkpoint at this interval; the evaluation also samples from each
    packing:
      max_tokens: 1280
      fill: 1.0
      repeats: {t2i: 2, understanding: 2, edit: 2, thinking: 2, video: 5}

evaluation:
  stages: [stories]
  prompts: 1000         # random prompts, and some about the combinations that were held out
  samples_per_prompt: 1
  sampling:
    guidance: 1.3
    temperature: 0.8
    final_temperature: 0.1
    text_temperature: 0.3   # low, because descriptions must be correct, not varied
