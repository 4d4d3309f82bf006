# yaml-language-server: $schema=recipe.schema.json
# The whole pipeline on a laptop, without downloads: `nextscale demo`.
#
# A new transformer with the paper's architecture learns to generate, describe and edit images of one shape, to put
# that shape on another background, and to predict a video's next frame. Only the image tokenizer is pretrained.
#
# A recipe describes a whole project. Results depend only on this file and the sources, so the same recipe gives
# the same bytes. After you change a line, only the outputs that depend on it are rebuilt.
# Change a setting for one run with `nextscale demo --set stages.sft.steps=20`, or copy the file
# and run the copy with `nextscale run --recipe my.yaml`. Misspelt keys are errors; they are never ignored.

format: 3
name: demo
seed: 0          # for everything random: shuffles, self-correction, initial weights

# Where the data comes from. These sources render scenes of one coloured shape, with a few bad records planted
# among them. The content of every scene is known, so the trained model can be scored from the pixels it generates.
# Other kinds include `folder`, `webdataset` and `parquet`; see folder.yaml.
sources:
  t2i:                  # captioned images; some are blank
    kind: scenes
    one_shape: true
    count: 1800
    size: 32            # pixels per side
    shard_records: 900  # images per shard: the unit of work for one worker
    drop_shards: 64     # shards per drop: the partition that you see and re-run
  edit:                 # pairs before and after an edit; one subset is of poor quality and gets rejected
    kind: scene_edits
    one_shape: true
    count: 3000
    size: 32
    shard_records: 1500
    wrong: 0.05         # the fraction of pairs that do not follow their instruction
    tasks: &edits {recolour: 5, replace: 2}
  subject:              # albums that show one shape on each background, and then another shape
    kind: scene_albums
    one_shape: true
    count: 1280
    size: 32
    album_pictures: 4
    shard_records: 640
  video:                # short videos in which the shape moves left or right; in some, nothing moves
    kind: scene_videos
    one_shape: true
    count: 360
    shard_records: 180

# Curation: every record is kept, rejected with a reason, or errored; none is lost. Rejected records keep
# their row and scores in the catalogue, so you can look at them to tune the thresholds.
curation:
  t2i:
    filters: &filters   # drawings are flatter than photos, so these limits are looser than the defaults
      min_side: 32
      min_entropy: 0.1  # bits; rejects the blank images
      min_sharpness: 0
      max_border: 1
      max_frame: 1
    duplicates: &exact  # these images all look alike, so only equal ones count as duplicates
      max_distance: 0            # bits of the 64-bit perceptual hash
      max_colour_difference: 0   # in brightness or tint, on a scale from 0 to 255
    altered_copies: null
    embedding: {}       # gives each image the aesthetic score by which the stage `continued` selects
  understanding:        # each image, followed by its caption
    {inverted: 1, rewritten: 0, knowledge: 0, text_rich: null}
  edit:
    filters: {min_side: 32}
    target: *edits      # the weight of each kind of edit in the curated mix
  subject:
    filters: *filters
    duplicates: *exact
    min_similarity: -1  # off: the small encoder finds a shape on another background dissimilar
    max_similarity: 1
  video:
    duplicates: *exact
    crop_bars: false    # a black background is no letterbox
    max_frames: 2

# Resolution levels: the token grids of an image, coarse to fine. The finest grid has 4x4 cells of 8x8 pixels, so
# an image of 32x32 pixels takes 1 + 4 + 9 + 16 = 30 tokens. Each stage names the level that it uses.
levels:
  demo: {schedule: [1, 2, 3, 4], cell: 8}

# The image tokenizer turns images into codebook indices and back. This one comes with nextscale.
# `nextscale demo --from-scratch` trains a new one instead, in the paper's three stages; folder.yaml has such a section.
tokenizer:
  pretrained: builtin

tokenizer_evaluation:
  pictures: 32

# Token extraction. For some inputs, one of the few nearest codes is sampled instead of taking the nearest.
# The targets of later scales compensate for the error, so that the model learns to correct its own mistakes.
tokens:
  batch_size: 64        # images this small encode much faster in batches
  self_correction:
    # The paper samples 60% of the tokens from the 50 nearest of 32,768 codes, and trains on billions of
    # images. Such tokens make prediction harder, so this short run uses few of them.
    probability: 0.3    # fraction of the images that get self-correction
    share: 0.1          # fraction of each scale's tokens that are sampled
    top_k: 2            # number of nearest codes to sample from

# The transformer, from random weights. As in the paper, it has one head for words and codes, and each scale's input
# is the residual of the scale before.
model:
  preset: tiny
  sizes: {hidden: 96, layers: 3, heads: 3, kv_heads: 3, intermediate: 256}
  context_mode: final   # an input image takes one position for each cell of its finest grid

# The paper's training stages, scaled down. Each stage starts from the weights of the one before. The section `fit`
# at the end leaves out the trainings that bring no clear gain here.
stages:
  alignment:            # trains only the weights for images: connector, embeddings, output rows
    level: demo
    trainable: new
    steps: 20
    workers: 1
    threads: 2
    learning_rate: 4e-3
    packing: &packing
      max_tokens: 1200  # token cap of a pack; documents are packed by compute
      fill: 1.0
      held_out: 0.01    # fraction of the documents that no stage trains on
      repeat_scarce: true   # repeats a family's documents as often as the mixture needs
  pretrain_256:         # trains all weights, as the paper does at 256 pixels
    level: demo
    steps: 560
    packs_per_step: 2   # in total, over all workers
    workers: 2          # started by Ray Train
    optimizer: sharded_muon   # under DeepSpeed
    mixture: &mixture   # each family's fraction of the tokens
      {t2i: 0.13, understanding: 0.05, edit: 0.33, subject: 0.21, video: 0.28}
    learning_rate: 1.5e-2
    new_learning_rate: 5e-3   # of the weights for images
    warmup_steps: 10
    decay: 0.7
    final_learning_rate: 0.3
    weight_decay: 0.1
    caption_dropout: 0  # the evaluation uses no classifier-free guidance
    scale_reweight: 0.5 # alpha in the paper's eq. 2: gives more weight to the coarse scales, which decide the layout
    checkpoint_every: 280   # a killed run continues from the last checkpoint
    packing: *packing
  continued: &late      # trains on the half of the images with the best aesthetic scores
    level: demo
    steps: 50
    workers: 1          # trains in the run's own process
    threads: 2          # affects rounding, so the recipe sets it, and not the machine
    optimizer: muon
    mixture: *mixture
    select:
      t2i: {best: 0.5}
    learning_rate: 4.5e-3
    new_learning_rate: 1.5e-3
    warmup_steps: 5
    decay: 0
    weight_decay: 0.1
    caption_dropout: 0
    scale_reweight: 0.5
    packing: *packing
  sft:                  # fine-tuning on dialogues; only the answers count in the loss
    <<: *late
    select: {}
    steps: 170
    dialogue: true
    decay: 1
    final_learning_rate: 0.02

# Reinforcement learning (GRPO): the model generates several images per prompt, and learns from the best ones.
reinforcement:
  level: demo
  steps: 20
  prompts: {captions: 200}
  prompts_per_step: 4
  threads: 2
  scales: 3             # trains an adapter for only the coarse scales, which decide the layout
  learning_rate: 3e-4
  sampling: {guidance: 1, temperature: 0.8, final_temperature: 0.1}
  rewards:
    claims: {kind: scenes}   # the reward is the fraction of the prompt's claims that the pixels confirm

# Fixed prompts, which the listed stages sample at every checkpoint and at their end.
evaluation:
  stages: [pretrain_256, sft]
  prompts:
    - a red circle on a white background
    - a yellow star on a black background
    - a blue square on a gray background
    - a green triangle on a white background
  sampling:
    guidance: 1             # weight of the prompt; 1 means no guidance
    temperature: 0.1        # low, because the results must be correct, not varied
    text_temperature: 0

# The accuracy on every task, before and after all training. No source has these tests.
task_evaluation:
  examples: 120

# A setting in one of these sections leaves out its rule, which adds the training: `--set stages.alignment.steps=20`.
fit:
  rules:
    no_alignment:       # it protects a pretrained language model, and this model has none
      assumes: [stages.alignment]
      values: {stages.alignment: null}
    no_continued:       # these shapes do not differ in their aesthetics
      assumes: [stages.continued]
      values: {stages.continued: null, curation.t2i.embedding: null}
    no_grpo:            # the model already gets nearly all of its prompts right
      assumes: [reinforcement]
      values: {reinforcement: null}
