# The recipe `folder` of release 0.1.0, for homes that were made with it.

format: 1
name: folder
seed: 0

sources:
  t2i:
    kind: folder
    uri: ./pictures
    shard_records: 256
    drop_shards: 64
  subject: t2i

curation:
  t2i:
    filters:
      max_bytes: 50_000_000
      max_pixels: 100_000_000
      min_side: 64
      max_aspect: 4.0
      min_entropy: 1.0
      min_sharpness: 5.0
      max_border: 0.6
      max_frame: 0.05
    duplicates:
      max_distance: 10
      max_colour_difference: 24
    topics:
      taxonomy:
        people: [person, people, man, woman, child, girl, boy, family, portrait]
        animals: [animal, bear, bird, cat, cow, dog, fish, horse, insect, rabbit, sheep]
        plants: [flower, forest, garden, grass, leaf, plant, tree]
        food: [apple, bread, cake, cheese, food, fruit, meal, vegetable]
        vehicles: [airplane, bicycle, boat, bus, car, motorcycle, ship, train, truck]
        places: [beach, building, city, house, mountain, river, room, sea, street]
        symbols: [arrow, flag, letter, number, sign, symbol]
      other: other
    balance:
      max_share: 1.0
    captions:
      by: source
      min_characters: 3
      max_characters: 2000
  understanding:
    rewritten: 0.5
    knowledge: 0.1
    inverted: 0.1
    text_rich: {min_characters: 8}
  edit:
    synthetic:
      per_picture: 1.0
  subject:
    filters: {min_side: 64, max_border: 0.6}
    min_similarity: 0.3

vlm:
  kind: source

levels:
  "256":
    schedule: table14
    scales: 12
    cell: 16

tokenizer:
  preset: photo
  level: "256"
  batch_size: 8
  checkpoint_every: 100
  losses:
    perceptual: 0
  min_psnr: 14
  min_codebook_use: 0.02
  semantic:
    steps: 400
    batch_size: 32
    side: 96
  pixel:
    steps: 700
    learning_rate: 4e-4
  joint:
    steps: 200
    learning_rate: 2e-4
  decoder:
    steps: 200
    learning_rate: 4e-4

tokens:
  self_correction:
    probability: 1.0
    share: 0.6
    top_k: 50

model:
  preset: tiny
  text_tokenizer: builtin

stages:
  alignment:
    level: "256"
    trainable: new
    steps: 100
    packs_per_step: 2
    workers: 2
    learning_rate: 1e-3
    warmup_steps: 10
    checkpoint_every: 50
    packing:
      max_tokens: 4096
  pretrain_256:
    level: "256"
    steps: 1000
    packs_per_step: 2
    workers: 2
    learning_rate: 1e-3
    warmup_steps: 50
    checkpoint_every: 100
    packing:
      max_tokens: 4096

evaluation:
  stages: [pretrain_256]
  prompts:
    - a brown bear
    - a red apple on a table
    - a sailing boat on the sea
    - a small house with a garden
  samples_per_prompt: 4
  sampling:
    guidance: 3.0
