# The recipe `demo` of release 0.1.0, for homes that were made with it.

format: 1
name: demo
seed: 0

sources:
  t2i:
    kind: scenes
    count: 3000
    size: 64
    shard_records: 500
    drop_shards: 64
  edit:
    kind: scene_edits
    count: 600
  subject:
    kind: scene_albums
    count: 500
  text:
    kind: scene_texts
    count: 1500

curation:
  t2i:
    filters:
      min_side: 64
      min_entropy: 0.27
      min_sharpness: 10
      max_border: 0.94
      max_frame: 1
    duplicates:
      max_distance: 2
      max_colour_difference: 4
    topics:
      by: picture
      prompt: a {}
      taxonomy:
        crosses: [cross, crosses]
        stars: [star, stars]
        triangles: [triangle, triangles]
        squares: [square, squares]
        circles: [circle, circles]
    balance:
      max_share: 0.25
    captions:
      min_characters: 3
  understanding:
    rewritten: 0.4
    knowledge: 0.2
    inverted: 0.1
    text_rich: null
  edit:
    filters: {}
    synthetic:
      per_picture: 0.2
  subject:
    filters:
      min_side: 64
      min_entropy: 0.27
      min_sharpness: 10
      max_border: 0.94
      max_frame: 1
    max_similarity: 0.999
    min_similarity: 0.2
  text:
    filters:
      min_words: 30

levels:
  demo:
    schedule: [1, 2, 3, 4, 6, 8]
    cell: 8

tokenizer:
  preset: scenes-128
  level: demo
  workers: 1
  batch_size: 8
  checkpoint_every: 200
  losses:
    perceptual: 0
  min_psnr: 20
  min_codebook_use: 0.5
  semantic:
    steps: 250
    batch_size: 64
    learning_rate: 2e-3
    warmup_steps: 20
    side: 64
  pixel:
    steps: 800
    learning_rate: 1e-3
    warmup_steps: 20
  joint:
    steps: 200
    learning_rate: 5e-4
    warmup_steps: 20
  decoder:
    steps: 400
    learning_rate: 1e-3
    warmup_steps: 20

tokens:
  self_correction:
    probability: 1.0
    share: 0.1
    top_k: 2

model:
  preset: tiny
  text_tokenizer: builtin
  input_features: accumulated

stages:
  alignment:
    level: demo
    trainable: new
    steps: 40
    packs_per_step: 2
    workers: 2
    learning_rate: 2e-3
    warmup_steps: 10
    checkpoint_every: 20
    packing:
      max_tokens: 320
      fill: 1.0
  pretrain_256:
    level: demo
    steps: 1700
    packs_per_step: 2
    workers: 2
    mixture:
      t2i: 0.94
      understanding: 0.02
      edit: 0.02
      subject: 0.01
      text: 0.01
    learning_rate: 2e-3
    warmup_steps: 30
    final_learning_rate: 0.03
    scale_reweight: 0.5
    checkpoint_every: 250
    packing:
      max_tokens: 320
      fill: 1.0

evaluation:
  stages: [pretrain_256]
  prompts: scenes
  samples_per_prompt: 8
  sampling:
    guidance: 2.0
    temperature: 0.8
    final_temperature: 0.1
