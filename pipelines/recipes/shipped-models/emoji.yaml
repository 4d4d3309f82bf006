# yaml-language-server: $schema=../recipe.schema.json
# The shipped model `emoji`: over a thousand named emoji at 96x96 pixels, shown alone, at a given position or
# in pairs. Training takes about one core-hour.
#
#     python -m bench.data.emoji_data ./emoji-data              # in a checkout
#     nextscale run --recipe emoji --home ./emoji-home     # you can stop it at any time; it resumes exactly
#
# demo.yaml explains each section.

format: 3
name: emoji
seed: 0

sources:
  t2i: {kind: parquet, uri: ./emoji-data/images}

inference: {reduced_decoding: null}

curation:
  check_texts: false    # the published results were measured without the settings that are off here
  redact: null
  t2i:
    altered_copies: null
    filters:            # the images are generated, and mostly background on purpose
      min_entropy: 0
      min_sharpness: 0
      max_border: 1
      max_frame: 1
    duplicates:         # an emoji recurs on slightly different shades with different captions, so only exact matches count
      max_distance: 0
      max_colour_difference: 0

levels:
  emoji:
    schedule: [1, 6]
    cell: 16

tokenizer:              # its codebook holds the drawings, cell by cell
  preset: scenes
  sizes:
    codebook_size: 22528
    pixel_width: 256
    stem: 8
    encoder_channels: 16
  codebook_fit: dictionary
  level: emoji
  batch_size: 16
  workers: 1
  losses:
    perceptual: 0
    clamp: true
  min_psnr: 28
  pixel:
    steps: 100
    learning_rate: 2e-5

tokens:
  batch_size: 64
  self_correction:
    probability: 0

model:
  preset: small
  sizes: {hidden: 128, layers: 4, heads: 4, kv_heads: 4, intermediate: 384}
  text_tokenizer: ./emoji-data/text
  extra_inputs: [position]
  separate_heads: true

stages:
  pretrain:
    level: emoji
    steps: 2400
    packs_per_step: 1
    workers: 1
    dialogue: true      # so that the model does not learn to predict prompts
    optimizer: muon
    learning_rate: 3e-3
    new_learning_rate: 5e-3
    embedding_learning_rate: 1e-2
    warmup_steps: 50
    final_learning_rate: 0.02
    decay: 0.4
    weight_decay: 0.01  # low, because the model has to memorise the emoji
    caption_dropout: 0
    checkpoint_every: 250
    keep_every: 1000
    packing: &packing
      max_tokens: 1536
      fill: 1.0
  rare:                 # uses large batches, because Adam pushes a rare code's logit down in steps without that code
    level: emoji
    steps: 100
    packs_per_step: 8
    workers: 1
    dialogue: true
    optimizer: muon
    learning_rate: 2e-3
    new_learning_rate: 3e-3
    embedding_learning_rate: 1e-2
    warmup_steps: 5
    final_learning_rate: 0.02
    decay: 0.4
    weight_decay: 0.01
    caption_dropout: 0
    checkpoint_every: 20
    packing: *packing

evaluation:
  stages: [rare]
  prompts:
    - a hedgehog
    - an avocado on a blue background
    - a rocket in the top left corner
    - a cat face next to a pizza
    - a crown above a frog on pink
  samples_per_prompt: 2
  sampling:             # greedy, because each prompt has only one correct image
    guidance: 1
    top_k: 1

card:
  license: apache-2.0
  list_words: true
  credits:
    - >-
      Images are rendered from [Noto Color Emoji](https://github.com/googlefonts/noto-emoji), © Google:
      the font is under the SIL Open Font License 1.1, its artwork under Apache-2.0.
    - >-
      Names and keywords are from [Unicode CLDR](https://cldr.unicode.org), © Unicode, Inc., under the
      Unicode License (Unicode-DFS-2016).
  limits:
    - >-
      **It memorises every emoji.** There is one image of each, and its 16x16 patches are entries of the
      tokenizer's codebook. The transformer learns which patches belong to a name, and where to put them. Only
      the combinations of backgrounds, positions and pairs are new.
    - It cannot generate a new object or another view of a known one, and its tokenizer is of no use for other images.
    - It generates all patches in one step, so it does not demonstrate coarse-to-fine generation.
    - >-
      It knows emoji by their CLDR names and a few keywords, in prompts like its training captions: one or two
      emoji, a position, and a white, blue, green or pink background. Other prompts give a jumble of patches.
    - It was not trained to edit or describe images.
    - >-
      Held-out documents show the same emoji as the training set, often in the same composition, so their
      loss says little about generalisation.
