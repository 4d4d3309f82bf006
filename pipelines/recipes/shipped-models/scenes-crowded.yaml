# yaml-language-server: $schema=../recipe.schema.json
# Continues the model of scenes-edits.yaml on crowded scenes, so that it learns which shape an instruction
# refers to. scenes-moves.yaml continues the resulting model.
#
#     nextscale export --home ./edits -o ./scenes-edits
#     nextscale run --recipe scenes-crowded --home ./crowded

format: 3
name: scenes-crowded
seed: 0

sources:
  t2i: {kind: scenes, count: 10000, hold_out: true, seed: 50, groups: 0.25}
  edit:
    kind: scene_edits
    count: 22000
    hold_out: true
    seed: 51
    wrong: 0
    crowded: true
    tasks: {add: 3.5, recolour: 5.5, move: 6, remove: 4.5, replace: 0.4, background: 0.1}
  video: {kind: scene_videos, count: 120, hold_out: true, seed: 53, only: object}
  understanding:
    target: nextscale.jobs.scenes.source:dialogues
    options: {count: 10000, seed: 54, listing: true}
    version: "1"
    shards: 4
    shard_records: 1000

expected:
  understanding: {count: 10000}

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
    knowledge: 0.1
    inverted: 0.9
    text_rich: null
  edit:
    met: 0              # keeps all edits: the source already has the tasks in the right proportions
  video:
    crop_bars: false
  thinking:
    share: 0.05

levels:
  demo:
    schedule: [1, 2, 3, 4, 6, 8]
    cell: 8
    max_frames: 3

tokenizer:
  pretrained: ./scenes-edits

tokens:
  self_correction:
    probability: 1.0
    share: 0.1
    top_k: 2

model:
  preset: tiny
  sizes: {kv_heads: 3}
  input_features: accumulated
  context_mode: final   # an input image takes half as many positions
  extra_inputs: [position, neighbours, source]
  separate_heads: true

stages:
  find:                 # trains on questions only, because the image loss would outweigh the loss of their short answers
    start_from: ./scenes-edits/transformer
    level: demo
    steps: 400
    packs_per_step: 2
    workers: 1
    mixture: {understanding: 1}
    dialogue: true
    optimizer: muon
    learning_rate: 2e-3
    decay: 0
    packing:
      max_tokens: 1280
      fill: 1.0
  crowded:
    level: demo
    steps: 5600
    packs_per_step: 2
    workers: 1
    mixture:
      t2i: 0.19
      understanding: 0.12
      edit: 0.665
      video: 0.017
      thinking: 0.008
    dialogue: true
    optimizer: muon
    learning_rate: 2e-3
    final_learning_rate: 0.02
    decay: 0.7
    scale_reweight: 0.8
    caption_dropout: 0.04
    checkpoint_every: 250
    keep_every: 1000
    packing:
      max_tokens: 1280
      fill: 1.0
      repeats: {video: 5}

evaluation:
  stages: [crowded]
  prompts: 1000         # random prompts, and some about the combinations that were held out
  samples_per_prompt: 1
  sampling:
    guidance: 1.3
    temperature: 0.8
    final_temperature: 0.1
    text_temperature: 0.3   # low, because descriptions must be correct, not varied

card:
  list_words: true
