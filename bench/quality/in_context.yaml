# A new tiny model learns to infer an edit of a whole scene from two example pairs. See in_context.py.

format: 2
name: in-context
seed: 0

sources:
  t2i: {kind: scenes, count: 200, seed: 50}      # only for the tokenizer
  edit:
    kind: scene_edits
    count: 1800
    seed: 51
    wrong: 0
    tasks: {background: 1, style: 1}             # to white, gray or black; negative, grayscale or outlines
    shard_records: 1800

curation:
  t2i:
    filters: {min_entropy: 0.27, max_border: 0.94, max_frame: 1}
  edit:
    met: 0
    in_context: {examples: 2, prompt: Do the same., queries: 40}

levels:
  demo: {schedule: [1, 2, 3, 4, 6, 8], cell: 8}

tokenizer:              # the pixel branch of builtin's
  preset: scenes
  sizes: {decoder_channels: 64, decoder_blocks: 2}
  level: demo
  workers: 1
  losses: {perceptual: 0}
  pixel: {start_from: builtin/decoder, steps: 20, learning_rate: 1e-4, warmup_steps: 5}

tokens:
  self_correction: {share: 0.1, top_k: 2}

model:
  preset: tiny
  input_features: accumulated
  context_mode: final
  extra_inputs: [position, neighbours, source]
  separate_heads: true

stages:
  examples:
    level: demo
    mixture: {in_context: 1}
    steps: 900
    packs_per_step: 1
    workers: 1
    optimizer: muon
    learning_rate: 2e-3
    warmup_steps: 30
    decay: 0.15
    scale_reweight: 1.0
    caption_dropout: 0
    checkpoint_every: 100
    packing: {max_tokens: 2048, fill: 1.0, held_out: 0.05}

evaluation:
  stages: [examples]
  prompts: [a red circle]
  samples_per_prompt: 1
  sampling: {guidance: 1, temperature: 0.5, final_temperature: 0.1}
