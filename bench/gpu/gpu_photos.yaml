# For gpu_test.py: the stages of the recipe `photos` in small, with its views, passes and Muon.
# The script sets `tokenizer.autoencoder` to a small autoencoder with random weights.
format: 2
name: gpu-photos
sources:
  t2i: {kind: scenes, count: 48, size: 64}
curation:
  t2i:
    filters: {min_side: 64, min_entropy: 0.27, min_sharpness: 10, max_border: 1, max_frame: 1}
  understanding: {inverted: 1, rewritten: 0, knowledge: 0, text_rich: null}
levels:
  photo: {schedule: [1, 2, 3, 4, 6, 8], cell: 8}
tokenizer:
  sizes: {codebook_size: 64}
tokenizer_evaluation: {pictures: 4}
tokens:
  views: {count: 4}
  self_correction: {probability: 0.5, share: 0.5, top_k: 8}
  min_psnr: 0
model:
  preset: tiny
  sizes: {hidden: 64, layers: 2, heads: 1, kv_heads: 1, intermediate: 128}
  input_features: accumulated
  context_mode: final
  extra_inputs: [position, neighbours, prompt]
  separate_heads: true
  passes: 16
stages:
  pretrain:
    level: photo
    mixture: {t2i: 0.87, understanding: 0.13}
    steps: 40
    packs_per_step: 1
    workers: 1
    optimizer: muon
    learning_rate: 1e-2
    warmup_steps: 4
    packing: {max_tokens: 1024, fill: 1.0, held_out: 0.1, repeat_scarce: true, min_balance: 0}
evaluation:
  stages: [pretrain]
  prompts: [a red circle]
  samples_per_prompt: 2
metrics: null
