# A very small project that each new release runs; `make_home.py` makes its images and its language model.
name: small
sources:
  t2i: {kind: folder, uri: ./images, shard_records: 12}
  text: {kind: scene_texts, count: 12}
curation:
  t2i:
    filters: {min_side: 32, min_entropy: 0.1, min_sharpness: 1, max_border: 0.99, max_frame: 1}
  understanding: {rewritten: 0.5, knowledge: 0, inverted: 0.5, text_rich: null}
  edit:
    synthetic: {per_picture: 0.5}
levels:
  tiny: {schedule: [1, 4], cell: 8}
tokenizer: {pretrained: builtin, level: tiny}
tokens:
  self_correction: {top_k: 4}
model: {pretrained: ./qwen, text_tokenizer: builtin}
stages:
  alignment:
    level: tiny
    trainable: new
    steps: 8
    workers: 1
    learning_rate: 1e-2
    warmup_steps: 1
    packing: {max_tokens: 256}
  pretrain:
    level: tiny
    mixture: {t2i: 0.6, understanding: 0.2, edit: 0.1, text: 0.1}
    steps: 12
    workers: 1
    learning_rate: 1e-2
    warmup_steps: 1
    checkpoint_every: 8
    packing: {max_tokens: 256}
evaluation:
  stages: [pretrain]
  prompts: [a red circle]
  samples_per_prompt: 1
