# yaml-language-server: $schema=../recipe.schema.json
# The paper's Figure 9 and Table 1 at small scale, with a published language model. One variant has two
# output heads, and in the other, a quarter of the mixture is text. The run downloads 270 MB, and stores
# 15 models of 540 MB each.
#
#     nextscale run --recipe ablation-backbone --home ./backbone
#
# docs/reference/evaluation.md explains variants and seeds. As written, the trainings are too short to beat chance,
# so raise `steps`.

format: 3
name: ablation-backbone
seeds: [0, 1, 2]
variants:
  two_heads: {model.separate_heads: true}
  with_text: {stages.finetune.mixture: {t2i: 0.75, text: 0.25}}   # reuses the baseline's alignment stage

sources:
  t2i: {kind: scenes, count: 700, shard_records: 700}
  text: {kind: scene_texts, count: 300}

inference: {reduced_decoding: null}

curation:
  check_texts: false    # the published results were measured without the settings that are off here
  redact: null
  t2i:
    altered_copies: null
    filters: {min_side: 64, min_entropy: 0.27, min_sharpness: 10, max_border: 0.94, max_frame: 1}
    duplicates: {max_distance: 2, max_colour_difference: 4}
  text:
    filters: {min_words: 30}

levels:
  small: {schedule: [1, 2, 3, 4], cell: 8}

tokenizer: {pretrained: builtin}
tokenizer_evaluation: {pictures: 16}

tokens:
  self_correction: {probability: 1.0, share: 0.1, top_k: 2}

model:
  pretrained: HuggingFaceTB/SmolLM2-135M-Instruct
  input_features: accumulated

stages:
  alignment:
    level: small
    trainable: new
    steps: 24
    packs_per_step: 1
    workers: 1
    learning_rate: 3e-3
    warmup_steps: 2
    decay: 0
    caption_dropout: 0
    packing: &packing {max_tokens: 192, fill: 1.0, held_out: 0.04, min_balance: 0}
  finetune:             # the paper trains all weights; a LoRA takes half as long on a CPU
    level: small
    trainable: new
    lora: {rank: 8}
    steps: 24
    packs_per_step: 1
    workers: 1
    learning_rate: 1e-3
    warmup_steps: 4
    decay: 0.5
    caption_dropout: 0
    packing: *packing
