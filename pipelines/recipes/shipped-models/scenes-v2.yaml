# yaml-language-server: $schema=../recipe.schema.json
# The training of the shipped model `scenes-v2`. It continues `scenes` on every
# family of data, with the dual-codebook tokenizer of `builtin`.
#
#     nextscale run --recipe scenes-v2 --home ./scenes-v2      # you can stop it at any time; it resumes exactly
#     nextscale export --home ./scenes-v2 -o my-model
#
# demo.yaml explains each section.

format: 3
name: scenes-v2
seed: 0

sources:
  t2i: {kind: scenes, count: 12000, hold_out: true, seed: 70, groups: 0.15}
  edit:                 # only four kinds of edit
    kind: scene_edits
    count: 18000
    hold_out: true
    seed: 71
    wrong: 0
    crowded: true
    tasks: {add: 5, recolour: 4, move: 9, remove: 2}
  subject: {kind: scene_albums, count: 2500, seed: 72, alone: true}
  video: {kind: scene_videos, count: 1200, hold_out: true, seed: 73, only: step}
  understanding:
    target: nextscale.jobs.sample_data.scenes.source:dialogues
    options: {count: 4000, seed: 74, listing: true}
    version: "1"
    shards: 2
    shard_records: 1000
  text: {kind: scene_texts, count: 2500, seed: 75}

expected:
  understanding: {count: 4000}

include: {paper-7b: [curation.video.classes]}
inference: {reduced_decoding: null}

curation:
  check_texts: false    # the published results were measured without the settings that are off here
  redact: null
  t2i:
    altered_copies: null
    filters: &filters   # keeps the small and faint shapes too, because the tests have them
      min_side: 64
      min_entropy: 0
      min_sharpness: 0
      max_border: 1
      max_frame: 1
    duplicates: &duplicates {max_distance: 0, max_colour_difference: 0}
  understanding:
    rewritten: 0
    knowledge: 0.1
    inverted: 0.2
    text_rich: null
  edit:
    met: 0              # keeps all edits: the source already has the tasks in the right proportions
  subject:
    filters: *filters
    duplicates: *duplicates
    min_similarity: -1  # the encoder finds a shape on another background dissimilar
    max_similarity: 1
    pairs_per_picture: 4
  video:
    crop_bars: false
    duplicates: *duplicates
    motion: {min_change: 0.001}
  text:
    filters: {min_words: 30}
  thinking:
    share: 1

levels:
  small: {schedule: [1, 2, 3, 4], cell: 8}
  demo: {schedule: [1, 2, 3, 4, 6, 8], cell: 8, max_frames: 2}

tokenizer:
  pretrained: builtin

tokens:
  batch_size: 32
  self_correction: {probability: 1.0, share: 0.1, top_k: 2}

model:
  preset: tiny
  sizes: {kv_heads: 3}
  input_features: accumulated
  context_mode: final
  extra_inputs: [position, neighbours, source]
  separate_heads: true

stages:
  tasks:
    start_from: scenes/transformer
    level: demo
    steps: 2500
    packs_per_step: 3
    workers: 1
    threads: 2
    mixture: {t2i: 0.08, understanding: 0.06, edit: 0.42, subject: 0.1, video: 0.1, text: 0.04, thinking: 0.2}
    select:
      thinking: {level: small}   # riddles fail in the reasoning, and small images leave more tokens for it
    dialogue: true
    optimizer: muon
    learning_rate: 1.2e-3
    warmup_steps: 30
    decay: 0            # no decay, because the next stage continues at the same learning rate
    scale_reweight: 0.8
    caption_dropout: &dropout {t2i: 0.08, edit: 0.03, subject: 0.03, video: 0.03}
    checkpoint_every: 100
    keep_every: 300
    packing: &packing {max_tokens: 1280, fill: 1.0, repeat_scarce: true, held_out: 0.005}
  anneal:               # riddles with full-size images, and less of the tasks that the model has mastered
    level: demo
    steps: 1300
    packs_per_step: 3
    workers: 1
    threads: 2
    mixture: {t2i: 0.06, understanding: 0.09, edit: 0.46, subject: 0.05, video: 0.07, text: 0.02, thinking: 0.25}
    dialogue: true
    optimizer: muon
    learning_rate: 1.1e-3
    warmup_steps: 10
    final_learning_rate: 0.02
    scale_reweight: 1.0
    caption_dropout: *dropout
    checkpoint_every: 100
    packing: *packing

evaluation:
  stages: [anneal]
  prompts: 400          # random prompts, and some about the combinations that were held out
  samples_per_prompt: 1
  sampling:
    guidance: 1.3
    temperature: 0.3
    final_temperature: 0.1
    text_temperature: 0.3   # low, because descriptions and reasoning must be correct, not varied

card:
  license: apache-2.0
  list_words: true
