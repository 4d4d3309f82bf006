# The paper's design choices on a tiny model: output heads (Figure 9), inputs and self-correction (Figure 10),
# and scale reweighting (3.2.3). The baseline is the paper's design. `python -m bench.nextflow.ablations` runs it.

format: 3
name: paper-ablations
seeds: [0, 1, 2, 3]
variants:
  two_heads: {model.separate_heads: true}
  no_correction: {tokens.self_correction.probability: 0}
  accumulated: {model.input_features: accumulated}
  accumulated_no_correction: {model.input_features: accumulated, tokens.self_correction.probability: 0}
  no_reweighting: {stages.pretrain.scale_reweight: 0}

sources:
  t2i: {kind: folder, uri: ./images}

curation:
  check_texts: false    # the published results were measured without the settings that are off here
  redact: null
  t2i:
    altered_copies: null
    filters: {min_side: 48, min_entropy: 0, min_sharpness: 0, max_border: 1, max_frame: 1}
    duplicates: {max_distance: 0, max_colour_difference: 0}

levels:
  shapes: {schedule: [1, 2, 3, 4, 6], cell: 8}   # 48 pixels, 66 tokens

tokenizer: {pretrained: builtin}
tokenizer_evaluation: {pictures: 16}

tokens:
  batch_size: 32
  self_correction: {probability: 1.0, share: 0.6, top_k: 4}

model:
  preset: tiny
  sizes: {hidden: 64, layers: 2, heads: 2, kv_heads: 2, intermediate: 176}

stages:
  pretrain:
    level: shapes
    steps: 1500
    packs_per_step: 1
    workers: 1
    optimizer: muon
    learning_rate: 1e-2
    decay: 0.6
    final_learning_rate: 0.02
    caption_dropout: 0
    scale_reweight: 0.9
    checkpoint_every: 300
    packing: {max_tokens: 720, fill: 1.0, held_out: 0.05, min_balance: 0}

metrics: null
data_cards: false
