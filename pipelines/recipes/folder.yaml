# yaml-language-server: $schema=recipe.schema.json
# Your own data: a folder of images, each with its caption in a .txt file of the same name.
#
#     holiday/bear.png      holiday/bear.txt      ("A brown bear, standing.")
#
#     nextscale run --recipe folder --set sources.t2i.uri=./holiday
#
# Subfolders are included. Common formats work: JPEG, PNG, WebP, TIFF, BMP. Transparent areas become white,
# EXIF rotation is applied, and the original bytes are kept. demo.yaml explains each section.
#
# For photographs, photos.yaml gives far better images.
#
# The sections above `fit` are the paper's pipeline at 256 pixels, which is slow on a CPU. `fit` adapts them to your
# images and your machine or cluster: on a CPU, it chooses 64 pixels and a training of minutes, and with GPUs, it uses
# all of them. `--fit off` skips it. See docs/reference/fit.md.

format: 3
name: folder
seed: 0

sources:
  t2i:
    kind: folder
    uri: ./pictures     # a folder, or s3://bucket/prefix
    shard_records: 64   # unit of work for one core: small, so that even a small folder keeps all cores busy
    drop_shards: 256
    # Other kinds of source:
    #   {kind: webdataset, uri: s3://bucket/tars}, with key.jpg and key.txt in each tar
    #   {kind: parquet, uri: ./tables, image_column: jpg, caption_column: caption}
    # For published datasets in their own schemas, and for more families, see docs/guide/sources.md.
  # video: {uri: ./videos}   # interleaved frames and text; add `video` to a stage's mixture
  # subject: t2i        # searches each folder of the t2i images for pairs of one subject; add `subject` to a mixture

curation:
  t2i:
    filters:
      max_bytes: 50_000_000      # both limits are checked before decoding,
      max_pixels: 100_000_000    # since a small file can claim to be a huge image
      min_side: 64               # level 256 needs up to 128 pixels, so a run warns about 64; with enough data, use 256
      max_aspect: 4.0            # the schedules cover 1:4 to 4:1
      min_entropy: 1.0           # bits; low for nearly solid images
      min_sharpness: 5.0         # low for blurred images
      max_border: 0.6            # fraction of the area in a uniform border: screenshots, scans
      max_frame: 0.05            # fraction of the area in bands along the sides: letterboxes, captions, watermarked frames
    duplicates:
      max_distance: 10
      max_colour_difference: 24
    # Semantic deduplication and aesthetic filtering, with published models:
    # embedding:
    #   encoder: {kind: transformers, model: google/siglip-base-patch16-224}   # also used for subject pairs
    #   aesthetic: {kind: laion, weights: sac+logos+ava1-l14-linearMSE.pth}
    # selection: {min_aesthetic: 5, min_similarity: auto}
    topics:
      taxonomy:                  # words in the caption, case-insensitive; the first matching topic wins
        people: [person, people, man, woman, child, girl, boy, family, portrait]
        animals: [animal, bear, bird, cat, cow, dog, fish, horse, insect, rabbit, sheep]
        plants: [flower, forest, garden, grass, leaf, plant, tree]
        food: [apple, bread, cake, cheese, food, fruit, meal, vegetable]
        vehicles: [airplane, bicycle, boat, bus, car, motorcycle, ship, train, truck]
        places: [beach, building, city, house, mountain, river, room, sea, street]
        symbols: [arrow, flag, letter, number, sign, symbol]
      other: other
    balance:
      max_share: 1.0             # 1 keeps everything; with 0.5, no topic is more than half of the result
                                 # or use `target`: `even` for equal topics, or a weight for each
    captions:
      by: source               # or vlm: the model in the section `vlm` captions every image
      min_characters: 3
      max_characters: 2000
  understanding:               # images followed by text about them; the numbers are fractions of the images
    rewritten: 0.5
    knowledge: 0.1             # needs a VLM; without one, these records are rejected as no_answer
    inverted: 0.1
    text_rich: {min_characters: 8}   # questions about text in images; null turns them off
  edit:
    synthetic:                 # edits made from the images: cut-outs are added, removed, recoloured, ...
      per_picture: 1.0
  subject:
    filters: {min_side: 64, max_border: 0.6}
    min_similarity: auto       # the encoder's own threshold
  video:                       # ignores the scores that a source such as Koala-36M gives its clips
    source_scores: {min_aesthetic: null, min_clarity: null, min_motion: null}
  # thinking: {share: 0.1}     # reasoning before the image, for this fraction of the images; needs a VLM

# The vision-language model (VLM) that answers questions about images. `source` uses no model, and keeps the captions as they are.
# To caption the images that have no caption (this also works on a CPU):
#   {kind: transformers, model: HuggingFaceTB/SmolVLM-256M-Instruct}
# For an OpenAI-compatible server, such as vLLM or SGLang:
#   {kind: openai, base_url: http://127.0.0.1:8000/v1, model: ...}
vlm:
  kind: source

levels:
  "256":                # the paper's first level: 41 aspect ratios of about 256x256 pixels
    schedule: table14
    scales: 12          # 12 for level 256, 16 for 512, 18 for 1024
    cell: 16

# The image tokenizer, trained in the paper's three stages. The preset `photo` is meant for CPUs. With GPUs, use the
# paper's settings:
#   preset: nextflow
#   level: ["256", "512", "1024"]   # trains on several levels at once; `levels` must define them
#   batch_size: 256
#   ema: 0.9999
#   face_oversampling: 3          # show images with faces three times as often
#   vgg16: ./vgg16-397923af.pth   # for the perceptual loss; if missing, torchvision downloads the file
#   losses: {}                    # TokenFlow's weights
#   semantic: {pretrained: google/siglip2-so400m-patch16-naflex}
#   pixel: {steps: 500_000, adversarial_start: 20_000}
# To skip this training, set only `pretrained` to a finished tokenizer, such as ./tokenflow_clipb_32k_enhanced.pt.
tokenizer:
  preset: photo
  level: "256"
  batch_size: 8
  checkpoint_every: 100
  losses:
    perceptual: 0       # off: LPIPS needs VGG-16's weights
  min_psnr: 14
  min_codebook_use: 0.02
  semantic:             # a small encoder that learns image semantics from captions
    steps: 400
    batch_size: 32
    side: 96
  pixel:                # 1. the pixel branch alone
    steps: 700
    learning_rate: 4e-4
  joint:                # 2. both branches with a shared index, starting from stage 1
    steps: 200
    learning_rate: 2e-4
  decoder:              # 3. a pixel decoder with twice the width and depth; the indices do not change
    steps: 200
    learning_rate: 4e-4

tokens:
  self_correction:
    probability: 1.0
    share: 0.6
    top_k: 50

model:
  preset: tiny          # with a GPU: small, 2b or 7b; remove this line if you set `pretrained`
  # pretrained: Qwen/Qwen2.5-0.5B   # a folder or hub name: start from its text weights and text tokenizer
  # text_tokenizer: Qwen/Qwen2.5-7B   # with a preset: a folder or hub name, in place of the built-in text tokenizer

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
      max_tokens: 4096  # an image of this level is about 900 tokens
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
  prompts:              # your own prompts, or `captions` to use a sample of your captions
    - a brown bear
    - a red apple on a table
    - a sailing boat on the sea
    - a small house with a garden
  samples_per_prompt: 4
  sampling:
    guidance: 3.0

fit:
  pixels: &any [32, 64, 128, 256]
  max_cpu_pixels: 64
  assumes:              # the rules suit this file's tokenizer; none applies if you change one of these keys
    - tokenizer.preset
    - tokenizer.pretrained
    - tokenizer.level
    - tokenizer.semantic.pretrained
    - tokenizer.pixel.start_from
    - tokenizer.decoder.start_from
    - levels.256.cell
    - levels.256.scales
  rules:
    tokenizer:          # a small tokenizer with only the pixel branch
      when: {pixels: *any}
      values:
        tokenizer.sizes: {codebook_size: 2048, pixel_width: 16, multipliers: [1, 2], latent_channels: 64}
        tokenizer.codebook_fit: damped
        tokenizer.batch_size: 16
        tokenizer.workers: 1                # starting a second worker takes as much time as it saves
        tokenizer.threads: $threads
        tokenizer.losses.clamp: true
        tokenizer.pixel: {steps: 300, learning_rate: 1e-3, warmup_steps: 20}
        tokenizer.joint: null
        tokenizer.decoder: null
        tokenizer.min_psnr: 10              # small images have more detail per pixel,
        tokenizer.min_codebook_use: 0.002   # and a small dataset uses few codes
    square:             # with few images, a model would learn each caption only at its own image's aspect ratio
      when: {pixels: *any}
      values: {levels.256.schedule: [1, 2, 3, 4, 6, 8], levels.256.pad: true}   # 130 tokens
    no_scales:          # only table14 has `scales`
      when: {pixels: *any}
      assumes: [levels.256.schedule]   # the rule is left out if you change this key
      values: {levels.256.scales: null}
    pixels_32:
      when: {pixels: [32]}
      values: {levels.256.cell: 4, tokenizer.sizes.stem: 2, curation.t2i.filters.min_side: 16}
    pixels_64:
      when: {pixels: [64]}
      values: {levels.256.cell: 8, tokenizer.sizes.stem: 4, curation.t2i.filters.min_side: 32}
    pixels_128:
      when: {pixels: [128]}
      values: {levels.256.cell: 8, tokenizer.sizes.stem: 4}
    pixels_256:
      when: {pixels: [256]}
      values: {levels.256.cell: 16, tokenizer.sizes.stem: 8}
    large:
      when: {pixels: [128, 256]}
      values: {levels.256.schedule: [1, 2, 3, 4, 6, 8, 12, 16], tokenizer.pixel.steps: 3000}   # 530 tokens
    aspect_ratios:
      when: {pixels: [256], min_images: 10000}
      values: {levels.256.schedule: table14, levels.256.scales: 12, levels.256.pad: false}
    transformer:        # train from scratch, until a few hundred images are memorised
      when: {pixels: *any}
      assumes: [model.pretrained]
      values:
        model.input_features: accumulated
        model.extra_inputs: [position, neighbours]
        model.separate_heads: true
        tokens.self_correction.probability: 0
        stages.pretrain_256.steps: 1400
        stages.pretrain_256.learning_rate: 2e-3
        stages.pretrain_256.decay: 0.6
        stages.pretrain_256.final_learning_rate: 0.02
        stages.pretrain_256.scale_reweight: 0.5
        stages.pretrain_256.checkpoint_every: 200
        stages.pretrain_256.packing.fill: 0.29      # about eight images a step,
        stages.pretrain_256.packing.oversize: alone # and a pack still has room for a long caption or a video
        evaluation.prompts: captions
        evaluation.sampling: {guidance: 1.3, temperature: 0.8, final_temperature: 0.1}
    large_transformer:
      when: {pixels: [128, 256]}
      assumes: [model.pretrained]
      values: {stages.pretrain_256.steps: 5000, stages.pretrain_256.packing.fill: 0.95}
    no_alignment:       # there is no language model to align with
      when: {pixels: *any}
      assumes: [model.pretrained, stages.pretrain_256.start_from, stages.alignment.min_workers]
      values: {stages.alignment.steps: 1, stages.alignment.workers: 1}
    workers:            # on a CPU, a step on a few small images is too short to split between processes
      when: {pixels: [32, 64]}
      assumes: [model.pretrained, stages.pretrain_256.workers, stages.pretrain_256.min_workers]
      values: {stages.pretrain_256.workers: 1, stages.pretrain_256.packs_per_step: 1, stages.pretrain_256.threads: $threads}
    all_gpus:           # one worker for each GPU, among which the fit splits each batch
      when: {device: cuda}
      values:
        tokens.device: cuda
        tokenizer.workers: $gpus
        stages.alignment.workers: $gpus
        stages.pretrain_256.workers: $gpus
        stages.alignment.packing.min_balance: 0      # a small folder cannot fill many packs equally
        stages.pretrain_256.packing.min_balance: 0
    remote_gpus:        # `auto` would not start a cluster's GPU nodes, or would evaluate on its head node's CPU
      when: {remote_gpus: true}
      values: {device: cuda}
    held_out:           # distances from real images need a few dozen that were not trained on
      when: {pixels: *any}
      values: {stages.alignment.packing.held_out: 0.12, stages.pretrain_256.packing.held_out: 0.12}
    encoder:            # for subject pairs; without it, they get an encoder that is trained here
      when: {pixels: *any, model: facebook/dinov2-small}
      assumes: [curation.t2i.embedding]
      values:
        curation.subject.encoder: {kind: transformers, model: facebook/dinov2-small, precision: full}
    bf16:               # for the frozen networks
      when: {pixels: *any, cpu_bf16: true}
      assumes: [launcher]
      values: {inference.precision: bf16}
