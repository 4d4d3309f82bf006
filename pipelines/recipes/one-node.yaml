# yaml-language-server: $schema=recipe.schema.json
# Millions of your own images on one machine with 8 GPUs of 80 GB: Qwen2.5-1.5B learns to generate them at
# 256x256 and then 512x512 pixels, in the codes of Switti's tokenizer.
#
#     nextscale plan --recipe one-node --set expected.t2i.count=1e7 --card H100
#     nextscale run --recipe one-node --set sources.t2i.uri=/data/tars
#
# All models are downloaded from Hugging Face. On smaller GPUs, `run` turns on settings that save memory, or
# tells you what to change; see docs/reference/gpus.md. The learning rates and training lengths are starting points: this
# recipe has not run on GPUs yet.
#
# It is one-gpu.yaml at a larger size, and departs from the paper's system, `nextflow`, in the same ways.

format: 3
name: one-node
include: {one-gpu: [seed, device, levels, tokens, model, evaluation]}

sources:
  t2i:
    kind: webdataset    # key.jpg and key.txt in each tar, as img2dataset writes them; for other kinds, see docs/guide/sources.md
    uri: ./tars

curation:
  t2i:
    filters: {min_side: 256}
    altered_copies: within_drops   # the default, across_drops, searches one drop at a time
    scores:             # safety filters; see docs/reference/safety.md
      unsafe: {target: "builtin:unsafe", gpus: 0.25}
      watermark: {target: "builtin:watermark", gpus: 0.25}
      unlicensed: {target: "builtin:licence"}   # rejects nothing; records each licence, so that a stage can select by it
      # contaminated: {target: "builtin:benchmarks"}   # with `benchmarks`: docs/reference/safety.md#decontamination
      # foreign: {target: "builtin:language", options: {allow: [en]}}

levels:                 # the tokenizer's second schedule; images are cropped to squares
  "512": {schedule: [1, 2, 3, 4, 6, 9, 13, 18, 24, 32], cell: 16}

tokenizer:
  pretrained: yresearch/VQVAE-Switti/model.safetensors

tokens:
  only_used: true       # extract no more images at a level than its stages use

model:
  pretrained: Qwen/Qwen2.5-1.5B

stages:
  alignment:            # trains only the weights that were added for images
    level: "256"
    trainable: new
    epochs: 0.2
    packs_per_step: 16
    workers: 8
    learning_rate: 1e-3
    packing: &packing {max_tokens: 16_384, held_out: 0.001}
  pretrain_256:
    level: "256"
    epochs: 5
    packs_per_step: 32
    workers: 8
    learning_rate: 1e-4
    new_learning_rate: 5e-4
    warmup_steps: 500
    checkpoint_every: 1000
    packing: *packing
  pretrain_512:
    level: "512"
    epochs: 1
    packs_per_step: 32
    workers: 8
    learning_rate: 1e-4
    scale_reweight: 0.9   # keeps the many fine codes from outweighing the coarse scales in the loss (the paper's eq. 2)
    warmup_steps: 200
    checkpoint_every: 1000
    packing: *packing

evaluation:
  stages: [pretrain_256, pretrain_512]
