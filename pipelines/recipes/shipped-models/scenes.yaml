# yaml-language-server: $schema=../recipe.schema.json
# The first training of the shipped model `builtin`. It uses synthetic scenes, and trains for hours
# instead of minutes.
#
#     nextscale run --recipe scenes --home ./scenes        # you can stop it at any time; it resumes exactly
#
# demo.yaml explains each section. `builtin` went through these stages in several runs (see its model card),
# and then through scenes-more.yaml, which shows how to continue training it.

format: 3
name: scenes
seed: 0

sources:
  t2i:
    kind: scenes
    count: 80000
    hold_out: true      # a tenth of the combinations of shape, colour and position is never shown
  edit:
    kind: scene_edits
    count: 8000
    hold_out: true
    seed: 1             # different scenes from the images above
    wrong: 0
  video:
    kind: scene_videos
    count: 200
    hold_out: true
    seed: 3

include: {paper-7b: [curation.video.classes]}
inference: {reduced_decoding: null}

curation:
  check_texts: false    # the published results were measured without the settings that are off here
  redact: null
  t2i:
    altered_copies: null
    filters: &filters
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
    knowledge: 0.2
    inverted: 0.4
    text_rich: null
  edit:
    filters: {}
  video:
    crop_bars: false
  thinking:
    share: 0.2

levels:
  small:
    schedule: [1, 2, 3, 4]
    cell: 8
  demo:
    schedule: [1, 2, 3, 4, 6, 8]
    cell: 8
    max_frames: 2

tokenizer:
  preset: scenes
  level: demo
  workers: 2
  batch_size: 16
  checkpoint_every: 500
  losses:
    perceptual: 0
  min_psnr: 25
  min_codebook_use: 0.5
  semantic:
    steps: 500
    batch_size: 64
    learning_rate: 4e-3
    warmup_steps: 20
  pixel:
    steps: 3000
    learning_rate: 2e-3
    warmup_steps: 50
  joint:
    steps: 1000
    learning_rate: 1e-3
    warmup_steps: 50
  decoder:
    steps: 2000
    learning_rate: 1e-3
    warmup_steps: 50

tokens:
  self_correction:
    probability: 1.0
    share: 0.1
    top_k: 2

model:
  preset: tiny
  input_features: accumulated

stages:
  pretrain_256:         # low resolution: learns the layout
    level: small
    steps: 2000
    packs_per_step: 2
    workers: 2
    learning_rate: 2e-3
    warmup_steps: 100
    final_learning_rate: 0.5
    checkpoint_every: 500
    packing: &packing
      max_tokens: 1280
      fill: 1.0
  pretrain_512:         # full-size images, and the model's other tasks
    level: demo
    steps: 6000
    packs_per_step: 2
    workers: 2
    mixture:
      t2i: 0.8
      understanding: 0.06
      edit: 0.1
      video: 0.01
      thinking: 0.03
    learning_rate: 2e-3
    warmup_steps: 100
    final_learning_rate: 0.02
    decay: 0.4          # if you raise `steps`, training resumes from the last checkpoint before the decay
    scale_reweight: 0.5
    checkpoint_every: 500
    packing:
      <<: *packing
      repeats: {video: 5}   # curation keeps few videos, so each may be packed up to five times
  sft:                  # dialogues; only the answers count in the loss
    level: demo
    steps: 4000
    packs_per_step: 2
    workers: 2
    mixture:
      t2i: 0.71
      understanding: 0.09
      edit: 0.16
      video: 0.01
      thinking: 0.03
    dialogue: true
    learning_rate: 2e-3
    warmup_steps: 100
    decay: 0            # no decay, because the next stage continues at the same learning rate
    scale_reweight: 0.5
    checkpoint_every: 500
    packing:
      <<: *packing
      repeats: {video: 5}   # curation keeps few videos, so each may be packed up to five times
  tasks:                # like `sft`, with more edits and descriptions, which take longer to learn
    level: demo
    steps: 2600
    packs_per_step: 2
    workers: 2
    mixture:
      t2i: 0.38
      understanding: 0.22
      edit: 0.37
      video: 0.02
      thinking: 0.01
    dialogue: true
    learning_rate: 2e-3
    warmup_steps: 50
    final_learning_rate: 0.02
    decay: 0.6          # if you raise `steps`, training resumes from the last checkpoint before the decay
    scale_reweight: 0.5
    checkpoint_every: 500
    keep_every: 1000    # keeps a checkpoint at this interval; the evaluation also samples from each
    packing:
      <<: *packing
      repeats: {video: 5, edit: 2}

evaluation:
  stages: [tasks]
  prompts: 1000         # random prompts, and some about the combinations that were held out
  samples_per_prompt: 1
  sampling:
    guidance: 1.3
    temperature: 0.8
    final_temperature: 0.1
    text_temperature: 0.3   # low, because descriptions must be correct, not varied
