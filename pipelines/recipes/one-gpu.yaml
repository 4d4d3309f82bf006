# yaml-language-server: $schema=recipe.schema.json
# Your own images on one GPU with 24 GB: Qwen2.5-0.5B learns to generate them at 256x256 pixels, in the codes
# of VAR's tokenizer. Each image has its caption in a .txt file of the same name.
#
#     nextscale plan --recipe one-gpu --set sources.t2i.uri=./mine --card RTX-4090
#     nextscale run --recipe one-gpu --set sources.t2i.uri=./mine
#
# Both models are downloaded from Hugging Face. On a smaller GPU, `run` turns on settings that save memory, or
# tells you what to change; see docs/reference/gpus.md. The language model has never seen an image, so it learns only what
# your images show, and needs many of them. The learning rates and training lengths are starting points: this
# recipe has not run on a GPU yet.
#
# This is not the paper's system, which is the recipe `nextflow`. It departs from the paper here:
#
#   - It has separate heads for words and codes (Figure 9).
#   - It combines accumulated inputs with self-correction, which the paper found worse than none (Figure 10).
#   - It trains only on captioned images. No stage has text in its mixture.
#   - It has no continued training, SFT or GRPO, and VAR's tokenizer has no semantic branch.

format: 3
name: one-gpu
seed: 0
device: cuda

sources:
  t2i:
    kind: folder        # for other kinds, see docs/guide/sources.md
    uri: ./pictures
    shard_records: 512

curation:
  t2i:
    filters: {min_side: 128}

# For images without captions:
# vlm: {kind: transformers, model: HuggingFaceTB/SmolVLM-256M-Instruct}

levels:
  "256": {schedule: [1, 2, 3, 4, 5, 6, 8, 10, 13, 16], cell: 16}   # VAR's schedule; images are cropped to squares

tokenizer:
  pretrained: FoundationVision/var/vae_ch160v4096z32.pth

tokens:
  device: cuda

model:
  pretrained: Qwen/Qwen2.5-0.5B
  input_features: accumulated   # sums all coarser scales, as VAR does
  separate_heads: true          # image codes need no logits over 152,000 text tokens

stages:
  alignment:            # trains only the weights that were added for images
    level: "256"
    trainable: new
    epochs: 1
    packs_per_step: 8
    workers: 1
    learning_rate: 1e-3
    packing: &packing
      max_tokens: 4096  # holds five images with their captions
      min_balance: 0    # turns off the balance check, which a small number of packs cannot meet
  pretrain_256:
    level: "256"
    epochs: 20
    packs_per_step: 8
    workers: 1
    learning_rate: 1e-4
    new_learning_rate: 5e-4
    warmup_steps: 100
    checkpoint_every: 500
    packing: *packing

evaluation:
  stages: [pretrain_256]
  prompts: captions     # a sample of your captions
  samples_per_prompt: 4
  sampling: {guidance: 3.0}
