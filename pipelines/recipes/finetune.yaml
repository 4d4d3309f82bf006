# yaml-language-server: $schema=recipe.schema.json
# Fine-tune a nextscale model on a folder of images, each with its caption in a .txt file of the same name.
#
#     nextscale run --recipe finetune --set model.pretrained=flowers-v2 --set sources.t2i.uri=./mine
#     nextscale generate "a caption like yours"
#
# The image tokenizer, the levels, the dialogue format and the sampling settings come from the model.
# See docs/reference/transformer.md#fine-tuning.

format: 3
name: finetune
seed: 0

model:
  pretrained: builtin   # shapes only; for photos `flowers-v2`; or a folder that `nextscale export` wrote, or a hub name

sources:
  t2i:
    kind: folder
    uri: ./pictures
    shard_records: 64
    drop_shards: 256

curation:
  t2i:
    filters:            # you chose these images, so only broken ones are rejected
      min_side: 32
      min_entropy: 0
      min_sharpness: 0
      max_border: 1
      max_frame: 1
    duplicates:         # images of one thing look alike
      max_distance: 0
      max_colour_difference: 0
    altered_copies: null   # keeps the crops and mirror images that you have made on purpose

# For images without captions:
# vlm: {kind: transformers, model: HuggingFaceTB/SmolVLM-256M-Instruct}

tokens:
  self_correction:      # mild: the model has learnt this already
    share: 0.1
    top_k: 2

replay:                 # the model's own samples, against catastrophic forgetting
  share: 0.4            # of the tokens; 0 generates none
  images: 512
  # prompts: {path: ./old-prompts.txt}   # by default the model's own, if it says which it knows

stages:
  finetune:
    readings: {mean: 8, max: {t2i: 24}, min_steps: 250, max_steps: 5000}   # a model may recommend other min_steps
    packs_per_step: 2
    workers: 2
    # learning_rate: 1.5e-3   # by default from the model's width: this for `builtin`, 2e-5 for a 7B
    warmup_steps: 10
    final_learning_rate: 0.02
    weight_decay: 0
    checkpoint_every: 125
    # lora: {rank: 16}    # train a small adapter; `nextscale export` writes it merged or alone
    packing:
      held_out: 0       # with few images, train on all
      min_balance: 0    # a few packs cannot be equally full

evaluation:
  stages: [finetune]
  prompts: captions     # a sample of your captions
  samples_per_prompt: 4

fit:                    # adapts the values above to the model, the sources and the GPUs: docs/reference/fit.md
  recommendations: true # the model's finetune.json, if it has one
  pad: true             # pad images with a plain background, instead of cropping them
  rules:
    all_gpus:           # one worker for each GPU, among which the fit splits the batch
      when: {device: cuda}
      values: {tokens.device: cuda, stages.finetune.workers: $gpus}
    remote_gpus:        # `auto` would not start a cluster's GPU nodes, or would evaluate on its head node's CPU
      when: {remote_gpus: true}
      values: {device: cuda}
  sources:              # you chose this data too, so less is rejected than by the defaults for web data
    edit:
      beside_images: true   # the other families join only if there are no captioned images
      curation:
        target: {add: 1, remove: 1, replace: 1, recolour: 1, move: 1, resize: 1, background: 1, lighting: 1, zoom: 1, viewpoint: 1, text: 1, style: 1, other: 1}
        met: 0
        max_changed: 1
        max_bad: 1
        filters: {min_side: 32, max_size_difference: null}
    subject:
      curation:
        filters: {min_side: 32, min_entropy: 0, min_sharpness: 0, max_border: 1, max_frame: 1}
        encoder: {kind: transformers, model: facebook/dinov2-small}   # most models have no semantic encoder
        min_similarity: auto
    understanding:
      curation: {rewritten: 0, knowledge: 0, inverted: 0, text_rich: null}
    video:
      curation:
        filters: {min_side: 32}
        source_scores: {min_aesthetic: null, min_clarity: null, min_motion: null}
        max_frames: 3   # a pack has room for only two images and 1,024 further tokens
    web:
      curation:
        documents: {max_images: 2, max_text_bytes: 960}
