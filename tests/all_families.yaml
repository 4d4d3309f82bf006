# A recipe with every family and stage, which tests shrink and run. Unlike the demo, it is never retuned.

format: 3
name: demo
seed: 0

sources:
  t2i:
    kind: scenes
    count: 2000
    size: 64
    shard_records: 500
    drop_shards: 64
  edit:
    kind: scene_edits
    count: 600
    shard_records: 300
  subject:
    kind: scene_albums
    count: 300
    shard_records: 150
  video:
    kind: scene_videos
    count: 48
    shard_records: 12
  text:
    kind: scene_texts
    count: 1000
    shard_records: 500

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
  video:
    filters:
      max_looks_rank: 1
      max_clarity_rank: 1
  text:
    filters:
      min_words: 30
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
  workers: 1
  threads: 2
  batch_size: 8
  checkpoint_every: 200
  losses:
    perceptual: 0
  min_psnr: 20
  min_codebook_use: 0.5
  semantic:
    start_from: builtin/semantic
    steps: 15
    batch_size: 64
    threads: 2
    learning_rate: 2e-4
    warmup_steps: 5
    side: 64
  pixel:
    start_from: builtin/joint
    steps: 15
    learning_rate: 1e-5
    warmup_steps: 5
  joint:
    start_from: builtin/joint
    steps: 15
    learning_rate: 1e-5
    warmup_steps: 5
  decoder:
    start_from: builtin/decoder
    steps: 15
    learning_rate: 1e-4
    warmup_steps: 5

tokens:
  batch_size: 32
  self_correction:
    probability: 1.0
    share: 0.1
    top_k: 2

model:
  preset: tiny
  input_features: accumulated

stages:
  alignment:
    start_from: builtin/transformer
    dialogue: false
    level: small
    trainable: new
    steps: 20
    packs_per_step: 2
    workers: 1
    threads: 2
    learning_rate: 1e-4
    warmup_steps: 5
    packing: &packing
      max_tokens: 320
      fill: 1.0
  pretrain_256:
    level: small
    steps: 40
    packs_per_step: 2
    workers: 1
    threads: 2
    learning_rate: 2e-4
    warmup_steps: 10
    packing: *packing
  pretrain_512:
    level: demo
    steps: 100
    packs_per_step: 2
    workers: 2
    mixture:
      t2i: 0.935
      understanding: 0.02
      edit: 0.02
      subject: 0.01
      video: 0.005
      text: 0.01
    learning_rate: 2e-4
    warmup_steps: 10
    scale_reweight: 0.5
    packing: *packing
  continued:
    level: demo
    steps: 20
    packs_per_step: 2
    workers: 1
    threads: 2
    select:
      t2i: {min_aesthetic: 5}
    learning_rate: 1e-4
    warmup_steps: 0
    scale_reweight: 0.5
    packing: *packing
  sft:
    level: demo
    steps: 40
    packs_per_step: 2
    workers: 1
    threads: 2
    mixture:
      t2i: 0.9
      understanding: 0.05
      thinking: 0.05
    dialogue: true
    keep_every: 20
    learning_rate: 2e-4
    warmup_steps: 0
    scale_reweight: 0.5
    packing: *packing

reinforcement:
  level: demo
  steps: 8
  prompts_per_step: 4
  threads: 2
  scales: 4
  learning_rate: 3e-4
  sampling: {guidance: 1, temperature: 0.8, final_temperature: 0.1}
  rewards:
    claims: {kind: scenes}

evaluation:
  stages: [sft, rl]
  prompts: scenes
  samples_per_prompt: 2
  sampling:
    guidance: 1.3
    temperature: 0.8
    final_temperature: 0.1

benchmarks:
  scenes: {kind: scenes, limit: 8, samples: 2}

overview: true
