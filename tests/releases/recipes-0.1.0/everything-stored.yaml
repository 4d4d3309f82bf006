# The recipe `everything` with every key, as release 0.1.0 stores it in a home.
name: everything
seed: 0
launcher: in_process
ray_address: http://127.0.0.1:8265
sources:
  t2i:
    kind: mix
    parts:
      web:
        uri: /data/coyo
        drop_shards: 64
        fetch: {max_bytes: 50000000, connections: 32, per_host: 4, timeout: 20.0, attempts: 3, redirects: 5, private_addresses: false, respect_noai: true, contact: '', max_errored: 0.5, round: 0}
        shard_records: 10000
        kind: coyo
      drawn: {count: 10, size: 64, seed: 0, shard_records: 500, drop_shards: 64, kind: scenes}
    drop_shards: 64
  understanding: {uri: /data/llava, drop_shards: 64, kind: llava_onevision}
  edit: {uri: /data/realedit, drop_shards: 64, kind: realedit, image_folder: '', shard_records: 1000}
  subject:
    uri: /data/omnicorpus
    drop_shards: 64
    fetch: {max_bytes: 50000000, connections: 32, per_host: 4, timeout: 20.0, attempts: 3, redirects: 5, private_addresses: false, respect_noai: true, contact: '', max_errored: 0.5, round: 0}
    shard_records: 2000
    kind: omnicorpus
  text: {uri: /data/megamath, drop_shards: 64, kind: megamath}
curation:
  t2i:
    filters: {max_bytes: 50000000, max_pixels: 100000000, min_side: 64, max_aspect: 4.0, min_entropy: 1.0, min_sharpness: 5.0, max_border: 0.4, max_frame: 0.05}
    duplicates: {max_distance: 2, max_colour_difference: 8.0}
    embedding:
      encoder: {kind: semantic}
      aesthetic: {kind: measures}
    selection: {min_aesthetic: 1.0, min_similarity: null}
    topics:
      taxonomy: {}
      other: other
      by: picture
      prompt: '{}'
      min_probability: 0.0
    balance: {max_share: 1.0, target: null, total: null}
    captions: {by: vlm, min_characters: 3, max_characters: 2000}
  understanding:
    rewritten: 0.5
    knowledge: 0.1
    inverted: 0.1
    text_rich: {min_characters: 8, min_confidence: 0.8}
    dialogues: {max_bytes: 50000000, max_pixels: 100000000, min_side: 32, max_characters: 20000}
  edit:
    limits: {max_bytes: 50000000, max_pixels: 100000000, max_pictures: 8}
    filters: {min_characters: 3, max_characters: 2000, min_side: 64, max_aspect_difference: 0.01, max_size_difference: 0.0, min_changed: 0.0002}
    judge: measured
    tasks: words
    max_changed: 0.9
    min_score: 7
    max_bad: 0.05
    min_judged: 20
    target: {add: 1.0, remove: 1.0, replace: 1.0, recolour: 1.0, move: 1.0, resize: 1.0, background: 1.0, lighting: 1.0, zoom: 1.0, viewpoint: 1.0, text: 1.0, style: 1.0}
    met: 0.5
    synthetic: {per_picture: 1.0, max_side: 1024, min_object: 48, min_changed: 0.005}
  subject:
    filters: {max_bytes: 50000000, max_pixels: 100000000, min_side: 64, max_aspect: 4.0, min_entropy: 1.0, min_sharpness: 5.0, max_border: 0.4, max_frame: 0.05}
    duplicates: {max_distance: 2, max_colour_difference: 8.0}
    max_group: 32
    min_similarity: 0.6
    max_similarity: 0.97
    pairs_per_picture: 3
    words:
      human: [person, people, man, men, woman, women, boy, girl, child, children, lady, gentleman, bride, groom, actor, actress, singer, dancer, player, athlete, soldier, doctor, nurse, teacher, chef, king,
        queen, astronaut]
      animal: [animal, bear, bird, butterfly, camel, cat, chicken, cow, crab, deer, dinosaur, dog, dolphin, duck, eagle, elephant, fish, fox, frog, giraffe, goat, goose, gorilla, hamster, hippopotamus,
        horse, insect, kangaroo, kitten, koala, leopard, lion, lizard, monkey, mouse, owl, panda, parrot, penguin, pig, puppy, rabbit, rhinoceros, seal, shark, sheep, snake, spider, squirrel, tiger, turtle,
        whale, wolf, zebra]
      object: [airplane, apple, backpack, bag, ball, balloon, banana, bed, bench, bicycle, bike, boat, book, bottle, bowl, box, bridge, bus, cake, camera, candle, cap, car, chair, clock, coat, coin, computer,
        cup, dish, door, dress, flower, fork, glass, glasses, guitar, hat, helicopter, house, jacket, jar, kettle, key, knife, lamp, locomotive, motorcycle, mug, pencil, phone, piano, pizza, plane, plant,
        plate, pumpkin, racket, rocket, scooter, ship, shirt, shoe, shovel, skateboard, sneaker, spoon, strawberry, table, teapot, tomato, tractor, train, tree, truck, umbrella, van, vase, violin, watch,
        wheel, circle, cross, square, star, triangle]
      abstract: [chart, crest, diagram, emblem, flag, icon, logo, map, monogram, pattern, pictogram, texture]
      style: [cartoon, collage, cubism, engraving, manga, mosaic, silhouette, sketch, watercolor, watercolour]
  text:
    max_bytes: 10000000
    filters: {min_characters: 200, max_characters: 200000, min_words: 50, min_word_length: 3.0, max_word_length: 10.0, max_symbols: 0.1, min_alphabetic: 0.8, min_stop_words: 2, max_bullet_lines: 0.9, max_ellipsis_lines: 0.3,
      max_repeated_lines: 0.3, max_top_phrase: 0.2}
    duplicates: {min_similarity: 0.8}
    weights: {}
vlm:
  model: judge
  temperature: 0.0
  max_tokens: 512
  max_side: 768
  prompts: {}
  round: 0
  min_answered: 0.98
  kind: openai
  base_url: http://127.0.0.1:8000/v1
  api_key: OPENAI_API_KEY
  concurrency: 16
  requests_per_minute: null
  timeout: 120.0
  attempts: 4
  retry_wait: 1.0
  input_price: 0.0
  output_price: 0.0
levels:
  '256': {schedule: table14, scales: 12, cell: 16, margin: 0}
  '512': {schedule: table14, scales: 16, cell: 16, margin: 0}
tokenizer:
  preset: tiny
  level: '256'
  batch_size: 16
  workers: 2
  checkpoint_every: 200
  ema: null
  losses: {reconstruction: 1.0, perceptual: 1.0, adversarial: 0.5, codebook: 1.0, commitment: 0.25, semantic: 1.0}
  vgg16: null
  face_oversampling: 3
  min_psnr: 15.0
  min_codebook_use: 0.05
  drops: null
  semantic: {pretrained: null, steps: 400, batch_size: 64, learning_rate: 0.001, warmup_steps: 50, checkpoint_every: 200, pictures: 20000, side: 64}
  pixel: {steps: 1, learning_rate: 0.0001, warmup_steps: 50, adversarial_start: null}
  joint: {steps: 1, learning_rate: 0.0001, warmup_steps: 50, adversarial_start: null}
  decoder: {steps: 1, learning_rate: 0.0001, warmup_steps: 50, adversarial_start: null}
tokenizer_evaluation: {pictures: 256, levels: null, lpips: false, rfid: false, inception: null}
tokens:
  self_correction: {probability: 1.0, share: 0.6, top_k: 50}
  device: cpu
  min_psnr: 10.0
  max_errored: 0.02
  workers: null
  gpus_per_worker: 1.0
  prefetch: 64
model: {preset: tiny, pretrained: null, text_tokenizer: builtin, input_features: residual, context_mode: shifted}
stages:
  pretrain_256:
    level: '256'
    mixture: {t2i: 1.0, edit: 1.0, subject: 1.0, text: 1.0, understanding: 1.0}
    trainable: all
    steps: 1
    packs_per_step: 2
    workers: 2
    zero_stage: 1
    learning_rate: 0.001
    warmup_steps: 20
    final_learning_rate: 0.1
    weight_decay: 0.05
    caption_dropout: 0.1
    scale_reweight: 0.0
    gradient_checkpointing: false
    checkpoint_every: 200
    packing:
      max_tokens: 4096
      fill: 0.95
      packer: balanced
      attention_cost: 1.0
      oversize: reject
      repeats: {}
      min_balance: 0.8
  pretrain_512:
    level: '512'
    mixture: {t2i: 1.0, edit: 1.0, subject: 1.0, text: 1.0, understanding: 1.0}
    trainable: all
    steps: 1
    packs_per_step: 2
    workers: 2
    zero_stage: 1
    learning_rate: 0.001
    warmup_steps: 20
    final_learning_rate: 0.1
    weight_decay: 0.05
    caption_dropout: 0.1
    scale_reweight: 0.0
    gradient_checkpointing: false
    checkpoint_every: 200
    packing:
      max_tokens: 4096
      fill: 0.95
      packer: balanced
      attention_cost: 1.0
      oversize: reject
      repeats: {}
      min_balance: 0.8
evaluation:
  stages: [pretrain_256, pretrain_512]
  prompts: scenes
  samples_per_prompt: 4
  sampling: {guidance: 2.0, final_guidance: null, image_guidance: null, unguided_scales: 0, temperature: 1.0, final_temperature: null, top_k: 0, top_p: 1.0}
forgotten: []
