# yaml-language-server: $schema=recipe.schema.json
# The whole pipeline on a laptop, without downloads: `nextscale demo`.
#
# It continues the shipped model `scenes-v2`, which knows every task below except one: changing the lighting.
# The demo's edits teach that skill, and the rest of its data limits how much the model forgets of the others.
#
# A recipe describes a whole project. Results depend only on this file and the sources, so the same recipe gives
# the same bytes. After you change a line, only the outputs that depend on it are rebuilt.
# Change a setting for one run with `nextscale demo --set stages.alignment.steps=20`, or copy the file
# and run the copy with `nextscale run --recipe my.yaml`. Misspelt keys are errors; they are never ignored.

format: 3
name: demo
seed: 0          # for everything random: shuffles, self-correction, initial weights

# Where the images come from. `scenes` renders images of 1 to 4 coloured shapes, with captions. The content
# of every scene is known, so the trained model can be scored from the pixels it generates.
# Other kinds include `folder`, `webdataset` and `parquet`; see folder.yaml.
sources:
  t2i:
    kind: scenes
    count: 300
    size: 64            # pixels per side
    shard_records: 150  # images per shard: the unit of work for one worker
    drop_shards: 64     # shards per drop: the partition that you see and re-run
  edit:                 # pairs before and after an edit; one subset is of poor quality and gets rejected
    kind: scene_edits
    count: 500
    shard_records: 250
    wrong: 0.05         # the fraction of pairs that do not follow their instruction
    tasks: &edits {lighting: 8, recolour: 1, add: 1, remove: 1, move: 1}
  subject:              # albums in which a shape recurs
    kind: scene_albums
    count: 60
    shard_records: 30
    alone: true         # no caption names the shape, so the model must read it from the reference image
  video:                # short videos; if something moves in a video, its frames become a document
    kind: scene_videos
    count: 32
    shard_records: 16
    only: step          # a shape moves by one cell; without this line, camera motion is generated and rejected
  text:                 # texts about scenes; a tenth of them are low-quality
    kind: scene_texts
    count: 100
    shard_records: 50

# Curation: every record is kept, rejected with a reason, or errored; none is lost. Rejected records keep
# their row and scores in the catalogue, so you can look at them to tune the thresholds.
curation:
  t2i:
    filters:            # drawings are flatter than photos, so most limits are looser than the defaults
      min_side: 64
      min_entropy: 0.27    # bits; rejects the emptiest images
      min_sharpness: 10    # rejects the faintest images, such as yellow on white
      max_border: 0.94     # rejects images with only one small shape in a corner
      max_frame: 1         # off: a large square would look like a framed image
    duplicates:
      max_distance: 2            # bits of the 64-bit perceptual hash
      max_colour_difference: 4   # in brightness or tint, on a scale from 0 to 255
    altered_copies: null         # a mirrored scene is another scene, with another caption
    topics:
      by: picture       # classifies the image's embedding from the `semantic` encoder below; or `caption`
      prompt: a {}      # template that makes a word read like a caption
      taxonomy:         # words for each topic; the topic nearest to the image wins
        crosses: [cross, crosses]
        stars: [star, stars]
        triangles: [triangle, triangles]
        squares: [square, squares]
        circles: [circle, circles]
    balance:
      max_share: 0.25   # no topic is more than a quarter of the result
    captions:
      min_characters: 3
  understanding:        # the same images with questions and answers
    rewritten: 0.4      # each number is a fraction of the images; without a VLM, captions are not rewritten
    knowledge: 0.2      # questions about colours and counts, answered from the known content of a scene
    inverted: 0.1       # the image first, then its caption
    text_rich: null     # scenes contain no text
  edit:
    target: *edits      # the weight of each kind of edit in the curated mix
    synthetic:          # edits made from the curated images, for tasks that are rare in the source
      per_picture: 0.2
  subject:
    filters:
      min_side: 64
      min_entropy: 0.27
      min_sharpness: 10
      max_border: 0.94
      max_frame: 1
    max_similarity: 0.999
    min_similarity: -1  # off: the small encoder finds a shape on another background dissimilar
  video:
    filters: {max_looks_rank: 1, max_clarity_rank: 1}   # a rank of 1 keeps all clips; 0.3 keeps the best 30%
    motion:
      min_change: 0.001 # the fraction of the frame that must move; a small shape covers little of it
  text:
    filters:
      min_words: 30
  thinking:             # riddles about the same images, and the chain of thought that solves them
    share: 0.5

# Resolution levels: the token grids of an image, coarse to fine. The finest grid of `demo` has 8x8 cells of
# 8x8 pixels, so an image of 64x64 pixels takes 130 tokens. The level `small` has half the size, and takes
# 30 tokens. The tokenizer and each stage name the level that they use.
levels:
  small:
    schedule: [1, 2, 3, 4]
    cell: 8
  demo:
    schedule: [1, 2, 3, 4, 6, 8]
    cell: 8             # pixels per cell of the finest grid
    max_frames: 2       # frames per video; more would not fit into a pack

# The image tokenizer: turns images into codebook indices and back. First, a small encoder learns image
# semantics from the captions. Then the tokenizer is trained in three stages.
# `start_from: scenes-v2/...` continues from the shipped model, so the first stages take only a few steps.
# `nextscale demo --from-scratch` starts from new weights instead, with more steps and higher learning rates.
# `--set tokenizer.pretrained=scenes-v2` uses that model's tokenizer as it is, without any training.
tokenizer:
  preset: scenes
  level: demo
  workers: 1            # 1 trains in the run's own process
  threads: 2            # affects rounding, so the recipe sets it, and not the machine
  batch_size: 8
  checkpoint_every: 200 # a killed run continues from the last checkpoint
  losses:
    perceptual: 0       # off: LPIPS needs VGG-16's weights, which would have to be downloaded
  min_psnr: 20          # decibels on held-out images; below this, later steps do not start
  min_codebook_use: 0.5
  semantic:             # learns to match images and captions
    start_from: scenes-v2/semantic
    steps: 4
    batch_size: 64
    threads: 2
    learning_rate: 2e-4
    warmup_steps: 5
    side: 64
  pixel:                # 1. the pixel branch alone
    start_from: scenes-v2/joint
    steps: 4
    learning_rate: 1e-5
    warmup_steps: 5
  joint:                # 2. both branches with a shared index; the pixel branch comes from stage 1
    start_from: scenes-v2/joint
    steps: 4
    learning_rate: 1e-5
    warmup_steps: 5
  decoder:              # 3. a pixel decoder with twice the width and depth; the indices do not change
    start_from: scenes-v2/decoder
    extra_families: [edit]   # the shipped decoder has never seen the colours of another lighting
    steps: 150
    learning_rate: 1e-3
    warmup_steps: 5

# Token extraction. For some inputs, one of the few nearest codes is sampled instead of taking the nearest.
# The targets of later scales compensate for the error, so that the model learns to correct its own mistakes.
tokens:
  batch_size: 32        # images this small encode three times as fast in batches
  self_correction:
    # The paper samples 60% of the tokens from the 50 nearest of 32,768 codes, and trains on billions of
    # images. Such tokens make prediction harder, so this short run uses few of them.
    probability: 1.0    # fraction of the images that get self-correction
    share: 0.1          # fraction of each scale's tokens that are sampled
    top_k: 2            # number of nearest codes to sample from

# The transformer, which reads text and generates images scale by scale.
model:
  preset: tiny
  # The input of each scale is the sum of all coarser scales. With the paper's `residual`, the model must
  # collect the coarser scales through attention, which takes longer to learn than the demo runs.
  input_features: accumulated
  context_mode: final   # an input image takes one position for each cell of its finest grid

# The paper's training stages, scaled down. Each stage starts from the weights of the one before. The shipped
# model is already pretrained, so the first four stages take only a few steps, and `sft` teaches the new skill.
stages:
  alignment:            # trains only the new weights for images: connector, embeddings, output rows
    start_from: scenes-v2/transformer
    dialogue: false     # plain documents, as in pretraining; `sft` returns to the chat format that the model knows
    level: small
    trainable: new
    steps: 10
    packs_per_step: 2   # in total, over all workers
    workers: 1          # trains in the run's own process; starting workers would take longer than these steps
    threads: 2
    learning_rate: 1e-5
    warmup_steps: 2
    packing: &packing
      max_tokens: 640   # token cap of a pack; documents are packed by compute
      fill: 1.0
      held_out: 0.05    # fraction of the documents that no stage trains on
      repeat_scarce: true   # repeats a family's documents as often as the mixture needs
  pretrain_256:         # trains all weights, on small images, which are cheap
    level: small
    steps: 4
    packs_per_step: 2
    workers: 1
    threads: 2
    learning_rate: 2e-5
    warmup_steps: 2
    packing: *packing
  pretrain_512:         # trains all weights on full-size images, with the other families
    level: demo
    steps: 4
    packs_per_step: 2
    workers: 2            # started by Ray Train
    mixture:              # each family's fraction of the tokens
      t2i: 0.4
      understanding: 0.1
      edit: 0.3
      subject: 0.05
      video: 0.05
      text: 0.1
    learning_rate: 2e-5
    warmup_steps: 2
    scale_reweight: 0.8   # alpha in the paper's eq. 2: gives more weight to the coarse scales, which decide the layout
    packing: *packing
  continued:            # trains on the images with the best aesthetic scores
    level: demo
    steps: 4
    packs_per_step: 2
    workers: 1
    threads: 2
    select:
      t2i: {min_aesthetic: 5}
    learning_rate: 2e-5
    warmup_steps: 0
    scale_reweight: 0.8
    packing: *packing
  sft:                  # fine-tuning on dialogues; only the answers count in the loss
    level: demo
    steps: 200
    packs_per_step: 2
    workers: 1
    threads: 2
    mixture:
      edit: 0.7         # two thirds of the edits change the lighting
      t2i: 0.05
      understanding: 0.04
      subject: 0.09
      video: 0.03
      text: 0.02
      thinking: 0.07    # riddles, solved before the image is generated
    dialogue: true
    keep_every: 200     # keeps a checkpoint at this interval; the evaluation also samples from each
    learning_rate: 1.3e-4
    embedding_learning_rate: 3e-3   # high, because the model has never seen the words of the new skill
    warmup_steps: 5
    decay: 0.7
    caption_dropout: 0
    scale_reweight: 1.2
    packing: *packing

# Reinforcement learning (GRPO): the model generates several images per prompt, and learns from the best ones.
reinforcement:
  level: demo
  steps: 3
  prompts: {edits: 200, tasks: [lighting]}   # GRPO learns only from prompts on which the model still errs
  prompts_per_step: 4
  threads: 2
  scales: 4             # trains an adapter for only the first four scales, which decide the layout
  learning_rate: 3e-4
  sampling: {guidance: 1, temperature: 0.8, final_temperature: 0.1}
  rewards:
    claims: {kind: scenes}   # the reward is the fraction of the prompt's claims that the pixels confirm

# Fixed prompts, sampled after a stage. With `scenes`, each image is scored against its prompt.
evaluation:
  stages: [sft, rl]
  prompts: scenes
  samples_per_prompt: 1
  sampling:
    guidance: 1.3           # weight of the prompt; 1 means no guidance
    temperature: 0.3        # for the coarsest scale, which decides the layout
    final_temperature: 0.1  # for the finest scale, which adds the details
    text_temperature: 0.3   # low, because descriptions and reasoning must be correct, not varied

tokenizer_evaluation:
  pictures: 32

# Benchmarks, run after the same stages as the evaluation. For GenEval, DPG, WISE and the others, see docs/reference/benchmarks.md.
benchmarks:
  scenes: {kind: scenes, limit: 2, samples: 1}   # GenEval's protocol on scenes; 2 prompts of each kind

# The accuracy on every task, with the shipped model and with the trained one. No stage has seen these tests.
task_evaluation:
  examples: 32
  edits: [lighting, recolour, add, remove, move]

# The run ends with one image: a record of each family, the trained model's result for it, and those accuracies.
overview: true
