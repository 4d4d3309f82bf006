# yaml-language-server: $schema=../recipe.schema.json
# Continues `builtin` on edits and descriptions. Its small semantic branch keeps `builtin` from copying an image.
#
#     nextscale run --recipe scenes-edits --home ./edits
#     nextscale export --home ./edits -o my-model

format: 3
name: scenes-edits
seed: 0

sources:
  t2i: {kind: scenes, count: 16000, hold_out: true, seed: 40, groups: 0.25}
  edit:
    kind: scene_edits
    count: 18000
    hold_out: true
    seed: 41
    wrong: 0
    tasks: {add: 5, recolour: 4, move: 6, remove: 3, replace: 1, background: 0.5}
  video: {kind: scene_videos, count: 200, hold_out: true, seed: 43, only: object}
  understanding:        # questions about what a scene shows, where a shape is, and what an edit changes
    target: nextscale.jobs.scenes.source:dialogues
    options: {count: 24000, seed: 44}
    version: "1"
    shards: 4
    shard_records: 1000

expected:
  understanding: {count: 24000}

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

tokenizer:              # builtin's tokenizer without its semantic branch, whose codes change even far from an edit
  preset: scenes
  sizes: {decoder_channels: 64, decoder_blocks: 2}
  level: demo
  workers: 1
  losses:
    perceptual: 0
  min_psnr: 25
  min_codebook_use: 0.5
  pixel: {start_from: builtin/decoder, steps: 120, learning_rate: 1e-4, warmup_steps: 20}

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
  look:                 # the model learns to find a named shape sooner from questions and answers than from edits
    start_from: builtin/transformer
    level: demo
    steps: 1600
    packs_per_step: 2
    workers: 1
    mixture: {understanding: 0.9, t2i: 0.1}
    dialogue: true
    optimizer: muon
    learning_rate: 2e-3
    warmup_steps: 50
    decay: 0
    packing:
      max_tokens: 1280
      fill: 1.0
  edits:
    level: demo
    steps: 3000
    packs_per_step: 2
    workers: 1
    mixture: &mixture
      t2i: 0.28
      understanding: 0.15
      edit: 0.535
      video: 0.025
      thinking: 0.01
    dialogue: true
    optimizer: muon
    learning_rate: 2e-3
    warmup_steps: 100
    decay: 0
    scale_reweight: 0.5
    checkpoint_every: 250
    packing: &packing
      max_tokens: 1280
      fill: 1.0
      repeats: {video: 5}
  coarse:               # the first scales decide which shape changes, so this stage gives all scales equal weight
    level: demo
    steps: 5500
    packs_per_step: 2
    workers: 1
    mixture: *mixture
    dialogue: true
    optimizer: muon
    learning_rate: 1.5e-3
    warmup_steps: 20
    final_learning_rate: 0.02
    decay: 0.8
    scale_reweight: 1.0
    caption_dropout: 0.04
    checkpoint_every: 250
    keep_every: 1000    # keeps a checkpoint at this interval; the evaluation also samples from each
    packing: *packing

evaluation:
  stages: [coarse]
  prompts: 1000         # random prompts, and some about the combinations that were held out
  samples_per_prompt: 1
  sampling:
    guidance: 1.3
    temperature: 0.8
    final_temperature: 0.1
    text_temperature: 0.3   # low, because descriptions must be correct, not varied

card:
  list_words: true
