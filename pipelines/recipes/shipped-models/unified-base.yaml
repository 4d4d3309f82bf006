# yaml-language-server: $schema=../recipe.schema.json
# One round of training the base model for all four tasks, on the data that bench/base/write_data.py computes.
#
#     python -m bench.base.train DATASETS ./data ./home-1 ./model-1
#
# That script adds the data's paths and credits, and exports the model. See bench/README.md.

format: 3
name: unified-base
seed: 0

sources:
  t2i: {kind: folder, uri: ./data/photos, shard_records: 64, drop_shards: 256}
  edit: {kind: pairs, uri: ./data/edits, shard_records: 128, drop_shards: 512}
  subject: {kind: folder, uri: ./data/subjects, shard_records: 64, drop_shards: 512, one_subject_per_folder: true}
  video: {kind: folder, uri: ./data/videos, shard_records: 32, drop_shards: 512}

inference: {reduced_decoding: null}

curation:              # the images have been chosen and cropped, so few filters apply
  check_texts: false    # the published results were measured without the settings that are off here
  redact: null
  t2i:
    altered_copies: null
    filters: &filters {min_side: 64, min_sharpness: 0, max_border: 1, max_frame: 1}
  understanding: {inverted: 1, rewritten: 0, knowledge: 0, text_rich: null}
  edit:
    target: {add: 1, remove: 1, replace: 1, recolour: 1, move: 1, resize: 1, background: 1, lighting: 1, zoom: 1, viewpoint: 1, text: 1, style: 1, other: 1}
    met: 0
    max_changed: 1
    max_bad: 1
  subject:
    filters: *filters
    encoder: {kind: transformers, model: facebook/dinov2-small}
    max_similarity: 1  # the subject's pixels are the same in both images
  video:
    crop_bars: false
    frame_filters: {max_border: 1, max_frame: 1}
    max_frames: 2

tokens:
  views: {count: 9, flip: false}   # the data has mirrored photos already
  self_correction: {probability: 0.5, share: 0.5, top_k: 8}

model:
  pretrained: flowers-v2           # in later rounds, the previous round's export
  extra_inputs: [position, neighbours, source, prompt]

stages:
  pretrain:
    mixture: {t2i: 0.42, understanding: 0.02, edit: 0.34, subject: 0.16, video: 0.06}
    steps: 2400
    packs_per_step: 2
    workers: 1
    threads: 2
    optimizer: muon
    learning_rate: 5e-3
    decay: 0.7
    final_learning_rate: 0.02
    caption_dropout: {t2i: 0.1}
    scale_reweight: 0.5
    checkpoint_every: 400
    packing: {max_tokens: 3264, fill: 1.0, held_out: 0.02, min_held_out: 8, repeat_scarce: true, min_balance: 0}

evaluation:
  stages: [pretrain]
  prompts: [a white daisy among green leaves, a red rose, a pile of oranges, a blue t-shirt]
  samples_per_prompt: 1
  sampling:
    guidance: 2
    final_guidance: 4
    edit_guidance: 2.5
    image_guidance: null   # an edit never trains without its instruction, so guidance drops both or neither
    temperature: 0.9
    final_temperature: 0.5
    text_temperature: 0.1

family_evaluation: {examples: 8}

metrics: null
