# Stored by nextscale 0.6.0
format: 3
name: unified
seed: 0
launcher: in_process
ray_address: http://127.0.0.1:8265
device: auto
inference:
  device: null
  batch_size: null
  precision: auto
  fast_kernels: true
  workers: null
  gpus_per_worker: 1.0
sources:
  t2i:
    uri: /work/main/images
    drop_shards: 256
    kind: folder
    shard_records: 64
    image_key: null
    caption_key: null
  understanding: null
  edit:
    uri: /work/main/edit
    drop_shards: 512
    kind: pairs
    inputs: control
    outputs: target
    instruction: null
    shard_records: 32
  subject:
    uri: /work/main/subject
    drop_shards: 512
    kind: folder
    shard_records: 32
    image_key: null
    caption_key: null
    one_subject_per_folder: true
  video:
    uri: /work/main/video
    drop_shards: 512
    kind: folder
    shard_records: 2
    image_key: null
    caption_key: null
  text: null
  thinking: null
expected: {}
curation:
  t2i:
    filters:
      max_bytes: 50000000
      max_pixels: 100000000
      min_side: 64
      max_aspect: 4.0
      min_entropy: 1.0
      min_sharpness: 5.0
      max_border: 1.0
      max_frame: 1.0
    duplicates:
      max_distance: 2
      max_colour_difference: 8.0
    altered_copies: across_drops
    across_drops: true
    similar_across_drops: false
    embedding: null
    selection:
      min_aesthetic: null
      min_similarity: null
    main_subject:
      encoder: facebook/dinov2-small
      crop: true
      min_side: 112
      max_images: 400
    topics:
      taxonomy: {}
      other: other
      by: caption
      prompt: '{}'
      min_probability: 0.0
    balance:
      max_share: 1.0
      target: null
      total: null
    captions:
      by: source
      min_characters: 3
      max_characters: 2000
      fallback: '{folder} photo'
      max_asked: 8
  understanding:
    rewritten: 0.0
    knowledge: 0.0
    inverted: 1.0
    text_rich: null
    dialogues:
      max_bytes: 50000000
      max_pixels: 100000000
      min_side: 32
      max_characters: 20000
  edit:
    limits:
      max_bytes: 50000000
      max_pixels: 100000000
      max_pictures: 8
    filters:
      min_characters: 3
      max_characters: 2000
      min_side: 64
      max_aspect_difference: 0.01
      max_size_difference: null
      min_changed: 0.0002
    judge: measured
    tasks: words
    max_changed: 0.9
    min_score: 7
    max_bad: 0.5
    min_judged: 20
    target:
      add: 1.0
      remove: 1.0
      replace: 1.0
      recolour: 1.0
      move: 1.0
      resize: 1.0
      background: 1.0
      lighting: 1.0
      zoom: 1.0
      viewpoint: 1.0
      text: 1.0
      style: 1.0
      other: 1.0
    met: 0.0
    synthetic: null
  subject:
    filters:
      max_bytes: 50000000
      max_pixels: 100000000
      min_side: 64
      max_aspect: 4.0
      min_entropy: 1.0
      min_sharpness: 5.0
      max_border: 1.0
      max_frame: 1.0
    duplicates:
      max_distance: 2
      max_colour_difference: 8.0
    max_group: 32
    min_similarity: auto
    max_similarity: 0.97
    pairs_per_picture: 5
    words:
      human:
      - person
      - people
      - man
      - men
      - woman
      - women
      - boy
      - girl
      - child
      - children
      - lady
      - gentleman
      - bride
      - groom
      - actor
      - actress
      - singer
      - dancer
      - player
      - athlete
      - soldier
      - doctor
      - nurse
      - teacher
      - chef
      - king
      - queen
      - astronaut
      animal:
      - animal
      - bear
      - bird
      - butterfly
      - camel
      - cat
      - chicken
      - cow
      - crab
      - deer
      - dinosaur
      - dog
      - dolphin
      - duck
      - eagle
      - elephant
      - fish
      - fox
      - frog
      - giraffe
      - goat
      - goose
      - gorilla
      - hamster
      - hippopotamus
      - horse
      - insect
      - kangaroo
      - kitten
      - koala
      - leopard
      - lion
      - lizard
      - monkey
      - mouse
      - owl
      - panda
      - parrot
      - penguin
      - pig
      - puppy
      - rabbit
      - rhinoceros
      - seal
      - shark
      - sheep
      - snake
      - spider
      - squirrel
      - tiger
      - turtle
      - whale
      - wolf
      - zebra
      object:
      - airplane
      - apple
      - backpack
      - bag
      - ball
      - balloon
      - banana
      - bed
      - bench
      - bicycle
      - bike
      - boat
      - book
      - bottle
      - bowl
      - box
      - bridge
      - bus
      - cake
      - camera
      - candle
      - cap
      - car
      - chair
      - clock
      - coat
      - coin
      - computer
      - cup
      - dish
      - door
      - dress
      - flower
      - fork
      - glass
      - glasses
      - guitar
      - hat
      - helicopter
      - house
      - jacket
      - jar
      - kettle
      - key
      - knife
      - lamp
      - locomotive
      - motorcycle
      - mug
      - pencil
      - phone
      - piano
      - pizza
      - plane
      - plant
      - plate
      - pumpkin
      - racket
      - rocket
      - scooter
      - ship
      - shirt
      - shoe
      - shovel
      - skateboard
      - sneaker
      - spoon
      - strawberry
      - table
      - teapot
      - tomato
      - tractor
      - train
      - tree
      - truck
      - umbrella
      - van
      - vase
      - violin
      - watch
      - wheel
      - circle
      - cross
      - square
      - star
      - triangle
      abstract:
      - chart
      - crest
      - diagram
      - emblem
      - flag
      - icon
      - logo
      - map
      - monogram
      - pattern
      - pictogram
      - texture
      style:
      - cartoon
      - collage
      - cubism
      - engraving
      - manga
      - mosaic
      - silhouette
      - sketch
      - watercolor
      - watercolour
    encoder:
      kind: transformers
      model: facebook/dinov2-small
      precision: full
    judge: source
  video:
    max_bytes: 4000000000
    source_scores:
      min_aesthetic: 4.3
      min_clarity: 0.7
      min_motion: 4.0
    filters:
      min_seconds: 2.0
      min_side: 64
      max_looks_rank: 1.0
      max_clarity_rank: 1.0
    duplicates:
      max_distance: 2
      max_colour_difference: 8.0
    classes: {}
    flow:
      kind: dis
    motion:
      mode: residual
      min_change: 0.004
    max_frames: 3
    crop_bars: true
    max_asked: 3
  text:
    max_bytes: 10000000
    filters:
      min_characters: 200
      max_characters: 200000
      min_words: 50
      min_word_length: 3.0
      max_word_length: 10.0
      max_symbols: 0.1
      min_alphabetic: 0.8
      min_stop_words: 2
      max_bullet_lines: 0.9
      max_ellipsis_lines: 0.3
      max_repeated_lines: 0.3
      max_top_phrase: 0.2
    duplicates:
      min_similarity: 0.8
    weights: {}
  thinking: null
vlm:
  model: HuggingFaceTB/SmolVLM-256M-Instruct
  temperature: 0.0
  max_tokens: 48
  max_side: 768
  prompts: {}
  round: 0
  min_answered: 0.98
  max_malformed: 1.0
  max_identical: null
  short_prompts: null
  fill_captions: true
  kind: transformers
  split_images: false
  repetition_penalty: 1.1
  attempts: 2
  device: auto
  workers: null
  threads: 1
  batch_size: 8
levels:
  photo:
    schedule:
    - 1
    - 2
    - 3
    - 4
    - 6
    - 8
    - 16
    scales: null
    cell: 8
    margin: 0
    max_frames: 5
  small:
    schedule:
    - 1
    - 2
    - 3
    - 4
    - 6
    - 8
    scales: null
    cell: 8
    margin: 0
    max_frames: 5
  large:
    schedule:
    - 1
    - 2
    - 3
    - 4
    - 6
    - 8
    - 16
    scales: null
    cell: 8
    margin: 0
    max_frames: 5
tokenizer:
  preset: null
  sizes:
    codebook_size: 512
    pixel_width: null
    stem: null
    multipliers: null
    latent_channels: null
    encoder_channels: null
    encoder_blocks: null
    decoder_channels: null
    decoder_blocks: null
    norm_groups: null
  level: large
  batch_size: 16
  workers: 2
  threads: 1
  checkpoint_every: 200
  ema: null
  losses:
    reconstruction: 1.0
    perceptual: 1.0
    adversarial: 0.5
    codebook: 1.0
    commitment: 0.25
    semantic: 1.0
  vgg16: null
  face_oversampling: 1
  min_psnr: 15.0
  min_codebook_use: 0.05
  pretrained: unified-base
  autoencoder: stabilityai/sd-vae-ft-mse
  small_decoder: auto
  drops: null
  semantic:
    pretrained: null
    steps: 400
    batch_size: 64
    learning_rate: 0.001
    warmup_steps: 50
    checkpoint_every: 200
    threads: 1
    pictures: 20000
    side: 64
  pixel: null
  joint: null
  decoder: null
tokenizer_evaluation:
  pictures: 4
  levels: null
  lpips: false
  rfid: false
  inception: null
diffusion: null
tokens:
  self_correction:
    probability: 0.5
    share: 0.5
    top_k: 8
  views:
    count: 18
    crop: 0.875
    flip: false
  device: cpu
  min_psnr: 10.0
  max_errored: 0.02
  workers: null
  gpus_per_worker: 1.0
  prefetch: 64
model:
  preset: null
  pretrained: unified-base
  text_tokenizer: unified-base
  input_features: accumulated
  context_mode: final
  read_again: false
  extra_inputs:
  - position
  - neighbours
  - source
  - prompt
  separate_heads: true
  passes: 16
stages:
  pretrain_small:
    level: large
    mixture:
      t2i: 0.6
      understanding: 0.05
      edit: 0.25
      subject: 0.05
      video: 0.05
    select: {}
    dialogue: false
    drops: null
    start_from: null
    trainable: all
    steps: 30
    tokens: null
    epochs: null
    packs_per_step: 2
    workers: 2
    min_workers: null
    threads: 1
    offload_optimizer: false
    learning_rate: 0.001
    new_learning_rate: null
    embedding_learning_rate: 0.01
    optimizer: sharded_muon
    warmup_steps: 10
    final_learning_rate: 0.1
    decay: 0.0
    changes: {}
    weight_decay: 0.05
    decay_embeddings: false
    caption_dropout:
      t2i: 0.1
    scale_reweight: 0.5
    checkpoint_every: 200
    keep_every: null
    packing:
      max_tokens: 2048
      fill: 1.0
      packer: balanced
      attention_cost: 1.0
      oversize: alone
      held_out: 0.1
      min_held_out: 4
      repeats: {}
      repeat_scarce: true
      min_balance: 0.0
  pretrain_large:
    level: large
    mixture:
      t2i: 0.6
      understanding: 0.05
      edit: 0.25
      subject: 0.05
      video: 0.05
    select: {}
    dialogue: false
    drops: null
    start_from: null
    trainable: all
    steps: 110
    tokens: null
    epochs: null
    packs_per_step: 2
    workers: 2
    min_workers: null
    threads: 1
    offload_optimizer: false
    learning_rate: 0.001
    new_learning_rate: null
    embedding_learning_rate: 0.01
    optimizer: sharded_muon
    warmup_steps: 0
    final_learning_rate: 0.02
    decay: 0.6
    changes: {}
    weight_decay: 0.05
    decay_embeddings: false
    caption_dropout:
      t2i: 0.1
    scale_reweight: 0.5
    checkpoint_every: 200
    keep_every: null
    packing:
      max_tokens: 2048
      fill: 1.0
      packer: balanced
      attention_cost: 1.0
      oversize: alone
      held_out: 0.1
      min_held_out: 4
      repeats: {}
      repeat_scarce: true
      min_balance: 0.0
reinforcement:
  level: large
  start_from: null
  prompts:
    captions: 16
  steps: 10
  prompts_per_step: 2
  pictures_per_prompt: 12
  updates: 1
  lag: 0
  completions: 1
  regions: false
  scales: 6
  adapter_rank: 16
  scale_reweight: 0.5
  ratio: code
  clip: 0.2
  kl_weight: 0.1
  kl: exact
  normalise: true
  rewards:
    dinov2:
      weight: 1.0
      timeout: 120.0
      references: 48
      nearest: 4
      kind: likeness
      encoder:
        kind: transformers
        model: facebook/dinov2-small
        precision: full
      by: class
      contrast: 0.5
      variety: 0.3
      side: 98
    colours:
      weight: 0.5
      timeout: 120.0
      references: 16
      nearest: 3
      kind: colours
    siglip:
      weight: 0.0
      timeout: 120.0
      kind: clip
      model: null
      encoder:
        kind: transformers
        model: google/siglip-base-patch16-224
        precision: full
  judge_rollouts: false
  reliability_groups: 2
  compare:
    samples: 16
    samples_per_prompt: 4
    sampling: null
  sampling:
    guidance: 1.0
    final_guidance: null
    image_guidance: null
    unguided_scales: 0
    temperature: 0.7
    final_temperature: 0.4
    top_k: 0
    top_p: 1.0
  workers: 1
  threads: 2
  rollout_actors: 0
  reward_actors: 1
  pictures_per_batch: 12
  learning_rate: 0.002
  warmup_steps: 2
  final_learning_rate: 1.0
  weight_decay: 0.0
  checkpoint_every: 4
  keep_every: null
evaluation:
  stages:
  - rl
  prompts: captions
  samples_per_prompt: 1
  sampling:
    guidance: 1.2
    final_guidance: 2.0
    image_guidance: 1.0
    unguided_scales: 0
    temperature: 0.6
    final_temperature: 0.35
    top_k: 0
    top_p: 1.0
    text_temperature: 0.1
    edit_guidance: 1.0
metrics: null
family_evaluation:
  documents: 256
  examples: 8
  encoder: facebook/dinov2-small
  threads: 2
benchmarks: {}
data_cards: true
forgotten: []
