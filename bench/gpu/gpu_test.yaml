# For gpu_test.py: a few steps of every kind of training, from the weights of `builtin`.
format: 2
name: gpu-test
sources:
  t2i: {kind: scenes, count: 120, size: 64}
curation:
  t2i:
    filters: {min_side: 64, min_entropy: 0.27, min_sharpness: 10, max_border: 0.94, max_frame: 1}
    topics:
      by: picture
      prompt: a {}
      taxonomy: {stars: [star], squares: [square], circles: [circle]}
levels:
  demo: {schedule: [1, 2, 3, 4, 6, 8], cell: 8}
tokenizer:
  preset: scenes
  level: demo
  workers: 1
  batch_size: 8
  losses: {perceptual: 0}
  min_codebook_use: 0.1
  semantic: {start_from: builtin/semantic, steps: 3, batch_size: 32, learning_rate: 1e-5, side: 64}
  pixel: {start_from: builtin/joint, steps: 3, learning_rate: 1e-5}
  joint: {start_from: builtin/joint, steps: 3, learning_rate: 1e-5, adversarial_start: 1}
  decoder: {start_from: builtin/decoder, steps: 3, learning_rate: 1e-5}
tokens:
  self_correction: {share: 0.1, top_k: 2}
model: {preset: tiny, input_features: accumulated}
stages:
  sft:
    start_from: builtin/transformer
    level: demo
    steps: 10
    packs_per_step: 2
    workers: 1
    learning_rate: 1e-4
    dialogue: true
    packing: {max_tokens: 640}
reinforcement:
  level: demo
  steps: 2
  prompts_per_step: 2
  learning_rate: 3e-4
  scales: 4
  rewards:
    claims: {kind: scenes}
diffusion: {level: demo, base: {steps: 3, workers: 1}, sampling: {steps: 2}}
evaluation:
  stages: [rl]
  prompts: [a red circle, two blue stars]
metrics: null
