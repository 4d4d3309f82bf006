# The recipe `demo` with every key, as release 0.1.0 stores it in a home.
name: demo
seed: 0
launcher: in_process
ray_address: http://127.0.0.1:8265
sources:
  t2i: {count: 3000, size: 64, seed: 0, shard_records: 500, drop_shards: 64, kind: scenes}
  understanding: null
  edit: {count: 600, size: 64, seed: 0, shard_records: 500, drop_shards: 64, kind: scene_edits, wrong: 0.02}
  subject: {count: 500, size: 64, seed: 0, shard_records: 500, drop_shards: 64, kind: scene_albums, album_pictures: 5}
  text: {kind: scene_texts, count: 1500, seed: 0, shard_records: 1000, drop_shards: 64}
curation:
  t2i:
    filters: {max_bytes: 50000000, max_pixels: 100000000, min_side: 64, max_aspect: 4.0, min_entropy: 0.27, min_sharpness: 10.0, max_border: 0.94, max_frame: 1.0}
    duplicates: {max_distance: 2, max_colour_difference: 4.0}
    embedding: null
    selection: {min_aesthetic: null, min_similarity: null}
    topics:
      taxonomy:
        crosses: [cross, crosses]
        stars: [star, stars]
        triangles: [triangle, triangles]
        squares: [square, squares]
        circles: [circle, circles]
      other: other
      by: picture
      prompt: a {}
      min_probability: 0.0
    balance: {max_share: 0.25, target: null, total: null}
    captions: {by: source, min_characters: 3, max_characters: 2000}
  understanding:
    rewritten: 0.4
    knowledge: 0.2
    inverted: 0.1
    text_rich: null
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
    synthetic: {per_picture: 0.2, max_side: 1024, min_object: 48, min_changed: 0.005}
  subject:
    filters: {max_bytes: 50000000, max_pixels: 100000000, min_side: 64, max_aspect: 4.0, min_entropy: 0.27, min_sharpness: 10.0, max_border: 0.94, max_frame: 1.0}
    duplicates: {max_distance: 2, max_colour_difference: 8.0}
    max_group: 32
    min_similarity: 0.2
    max_similarity: 0.999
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
    filters: {min_characters: 200, max_characters: 200000, min_words: 30, min_word_length: 3.0, max_word_length: 10.0, max_symbols: 0.1, min_alphabetic: 0.8, min_stop_words: 2, max_bullet_lines: 0.9, max_ellipsis_lines: 0.3,
      max_repeated_lines: 0.3, max_top_phrase: 0.2}
    duplicates: {min_similarity: 0.8}
    weights: {}
vlm: {kind: source}
levels:
  demo:
    schedule: [1, 2, 3, 4, 6, 8]
    scales: null
    cell: 8
    margin: 0
tokenizer:
  preset: demo
  level: demo
  batch_size: 8
  workers: 1
  checkpoint_every: 200
  ema: null
  losses: {reconstruction: 1.0, perceptual: 0.0, adversarial: 0.5, codebook: 1.0, commitment: 0.25, semantic: 1.0}
  vgg16: null
  face_oversampling: 1
  min_psnr: 20.0
  min_codebook_use: 0.5
  drops: null
  semantic: {pretrained: null, steps: 250, batch_size: 64, learning_rate: 0.002, warmup_steps: 20, checkpoint_every: 200, pictures: 20000, side: 64}
  pixel: {steps: 800, learning_rate: 0.001, warmup_steps: 20, adversarial_start: null}
  joint: {steps: 200, learning_rate: 0.0005, warmup_steps: 20, adversarial_start: null}
  decoder: {steps: 400, learning_rate: 0.001, warmup_steps: 20, adversarial_start: null}
tokenizer_evaluation: {pictures: 256, levels: null, lpips: false, rfid: false, inception: null}
tokens:
  self_correction: {probability: 1.0, share: 0.1, top_k: 2}
  device: cpu
  min_psnr: 10.0
  max_errored: 0.02
  workers: null
  gpus_per_worker: 1.0
  prefetch: 64
model: {preset: tiny, pretrained: null, text_tokenizer: builtin, input_features: accumulated, context_mode: shifted}
stages:
  alignment:
    level: demo
    mixture: {t2i: 1.0}
    trainable: new
    steps: 40
    packs_per_step: 2
    workers: 2
    zero_stage: 1
    learning_rate: 0.002
    warmup_steps: 10
    final_learning_rate: 0.1
    weight_decay: 0.05
    caption_dropout: 0.1
    scale_reweight: 0.0
    gradient_checkpointing: false
    checkpoint_every: 20
    packing:
      max_tokens: 320
      fill: 1.0
      packer: balanced
      attention_cost: 1.0
      oversize: reject
      repeats: {}
      min_balance: 0.8
  pretrain_256:
    level: demo
    mixture: {t2i: 0.94, understanding: 0.02, edit: 0.02, subject: 0.01, text: 0.01}
    trainable: all
    steps: 1700
    packs_per_step: 2
    workers: 2
    zero_stage: 1
    learning_rate: 0.002
    warmup_steps: 30
    final_learning_rate: 0.03
    weight_decay: 0.05
    caption_dropout: 0.1
    scale_reweight: 0.5
    gradient_checkpointing: false
    checkpoint_every: 250
    packing:
      max_tokens: 320
      fill: 1.0
      packer: balanced
      attention_cost: 1.0
      oversize: reject
      repeats: {}
      min_balance: 0.8
evaluation:
  stages: [pretrain_256]
  prompts: scenes
  samples_per_prompt: 8
  sampling: {guidance: 2.0, final_guidance: null, image_guidance: null, unguided_scales: 0, temperature: 0.8, final_temperature: 0.1, top_k: 0, top_p: 1.0}
forgotten: []
