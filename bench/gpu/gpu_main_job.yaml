# For gpu_runs.py: the recipe of `nextscale run ./data`, with its fit for this machine, on synthetic scenes and in
# few steps. The script writes the networks `./autoencoder` and `./dinov2`, which have random weights.
format: 3
name: gpu-main-job
include: unified-scratch
sources:
  t2i: {kind: scenes, count: 192, size: 64, shard_records: 96}
  edit: {kind: scene_edits, count: 64, size: 64}
  subject: {kind: scene_albums, count: 48, size: 64, album_pictures: 4}
  video: {kind: scene_videos, count: 12}
curation:
  t2i:
    filters: &filters {min_side: 32, min_entropy: 0.1, min_sharpness: 0}   # drawings are flatter than photos
    main_subject: {encoder: ./dinov2, min_side: 32}
  edit:
    filters: {min_side: 32}
  subject:
    filters: *filters
    encoder: &dinov2 {kind: transformers, model: ./dinov2}
    min_similarity: -1
    max_similarity: 1
  video:
    flow: {kind: dis}
    crop_bars: false
    filters: {min_side: 32}
vlm: {kind: source}
levels:
  small: {schedule: [1, 2, 3, 4], cell: 8}
  large: {schedule: [1, 2, 3, 4, 6, 8], cell: 8}
tokenizer:
  autoencoder: ./autoencoder
  sizes: {codebook_size: 64}
  min_psnr: 0.01
tokens:
  views: {count: 4}
  min_psnr: 0
stages:
  pretrain_small: &stage
    steps: 20
    warmup_steps: 2
    packing: {max_tokens: 1024}
  pretrain_large: *stage
reinforcement:
  steps: 4
  scales: 4
  prompts: {captions: 16}
  pictures_per_prompt: 4
  rewards:
    dinov2: {encoder: *dinov2}
    siglip: {kind: likeness, encoder: *dinov2, weight: 0}   # the random encoder reads no text
  compare: {samples: 8}
family_evaluation: {examples: 4, encoder: ./dinov2}
metrics: {samples: 8, searched: 16, encoder: ./dinov2, text_encoder: null}
