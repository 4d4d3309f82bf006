# A few steps of fine-tuning on generated scenes: small enough for a minute on a laptop, without downloads.
# For your own images, use the source {kind: folder, uri: ./images}.
name: tour
model: {pretrained: builtin}
sources:
  t2i: {kind: scenes, count: 48, size: 64}
curation:
  t2i:
    filters: {min_side: 64, min_entropy: 0.1, min_sharpness: 1, max_border: 1, max_frame: 1}
stages:
  finetune:
    steps: 10
    packs_per_step: 1
    workers: 1
    learning_rate: 1e-4
    warmup_steps: 2
    packing: {max_tokens: 640, held_out: 0, min_balance: 0}
metrics: null
