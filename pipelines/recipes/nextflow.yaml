# yaml-language-server: $schema=recipe.schema.json
# The paper's system on your own data: a language model learns to generate, edit and describe images.
#
#     nextscale run ./data --recipe nextflow
#     nextscale run ./data --recipe nextflow --fit 512                          # also 64, 128, 256 or 1024 pixels
#     nextscale run ./data --recipe nextflow --set tokenizer.autoencoder=null   # trains the dual-codebook tokenizer
#
# Any subset of the sources will do. It needs a GPU and about 100,000 records to give useful images. With less, use
# the recipe `unified`. See docs/guide/nextflow.md; demo.yaml explains each section.
#
# As in the paper, the model has one head for words and codes, and reads residual inputs with self-correction. It goes
# through alignment, pretraining at rising resolution, continued training, SFT and GRPO. It departs from the paper here:
#
#   - Below 16 GPUs and 5 million records, the language model is smaller than Qwen2.5-VL-7B. As in the paper, the
#     vision tower of a VL model is left out.
#   - The tokenizer is a published autoencoder with a fitted codebook. Either tokenizer has cells of 8 pixels, not 16,
#     so an image of 512 pixels has 10,084 tokens instead of 3,684, and one of 1,024 pixels 26,468 instead of 10,084.
#   - Up to 256 pixels, images are cropped to squares, and on a CPU also to their subject. At 1,024 pixels, the last
#     stage of pretraining is left out, and the continued training raises the resolution.
#   - With a smaller codebook than the paper's, self-correction samples among fewer than 50 codes.
#   - The lengths follow the data. Below 5 million records, it is read several times. All stages after the alignment have the same mixture.
#   - Without `sources.text`, the language model writes the text for the mixture itself, and is distilled on it.
#   - Text is 20% of the tokens, where Table 1 has 25%. The alignment has 26% descriptions instead of half.
#   - The weights that were added for images learn faster than the others, and the text embeddings are frozen.
#   - With less data, SFT has a higher learning rate. One machine without a GPU trains a LoRA with Muon instead of all weights.
#   - The curation is that of `unified`, with a small captioner and a heuristic aesthetic score.
#   - SFT uses the same records in the chat format. The reasoning (6.4) and the diffusion decoder (3.3) are left out.
#   - GRPO's rewards are those of `unified`. The paper does not name its own.
#
# The sizes below are for a CPU. The section `fit` at the end changes them for GPUs, on which they have not run yet.

format: 3
name: nextflow
seed: 0

include:
  unified-scratch: [
    curation, vlm, reinforcement.rewards, tokenizer_evaluation, family_evaluation, metrics,
    fit.source_defaults, fit.rules.remote_gpus, fit.rules.shortlist, fit.rules.dis,
  ]

sources: {}

curation:
  t2i:
    embedding:         # gives each image the aesthetic score by which the stage `continued` selects
      encoder: {kind: transformers, model: facebook/dinov2-small}

levels:
  small: {schedule: [1, 2, 3, 4], cell: 8}         # 32 pixels, 30 tokens
  large: {schedule: [1, 2, 3, 4, 6, 8], cell: 8}   # 64 pixels, 130 tokens

tokenizer:
  autoencoder: stabilityai/sd-vae-ft-mse   # MIT licence, 335 MB
  small_decoder: auto                      # for GRPO's rollouts
  level: large
  sizes: {codebook_size: 512}
  # The remaining keys apply only with `autoencoder: null`. They are the three stages of the paper's 3.1.
  preset: scenes                           # the smallest networks with cells of 8 pixels
  workers: 1
  losses: {perceptual: 0}
  min_psnr: 10
  min_codebook_use: 0.002
  semantic: {pretrained: facebook/dinov2-small}
  pixel: {steps: 700, learning_rate: 4e-4}
  joint: {steps: 200, learning_rate: 2e-4}
  decoder: {steps: 200, learning_rate: 4e-4}

tokens:
  views: {count: 18}
  self_correction: {probability: 1.0, share: 0.6, top_k: 2}

model:
  pretrained: HuggingFaceTB/SmolLM2-135M-Instruct

replay:
  share: 0             # a language model has no images to replay
  texts: {share: 0.2, count: 256, tokens: 96}

stages:
  alignment:           # trains only the weights that were added for images (3.2.2)
    level: small
    trainable: new
    readings: {mean: 0.5, max: 2, min_steps: 20, max_steps: 2000}
    packs_per_step: 1
    workers: 1
    learning_rate: 3e-3
    warmup_steps: 5
    decay: 0
    packing: &packing
      max_tokens: 768
      fill: 0.5        # a small batch, in a pack that still has room for a clip
      oversize: alone
      held_out: 0.1
      min_held_out: 4  # a family that cannot spare any document is left out, and the others go on
      repeat_scarce: true
      compact: true
      min_balance: 0
  pretrain_small: &stage   # trains the language model too (3.2.3)
    level: small
    readings: {mean: 2, max: 6, min_steps: 20, max_steps: 50000}
    packs_per_step: 1
    workers: 1
    learning_rate: 1e-4
    new_learning_rate: 1e-3
    # The head shares these weights. AdamW would move the rows of all the words that a batch lacks at the full rate.
    embedding_learning_rate: 0
    offload_optimizer: null   # only on a GPU that is too small without it
    warmup_steps: 10
    decay: 0           # the next stage goes on at the same rate
    packing: *packing
  pretrain_large:
    <<: *stage
    level: large
    readings: {mean: 4, max: 12, min_steps: 40, max_steps: 100000}
    decay: 0.3
    final_learning_rate: 0.5
  continued:           # trains on the half of the images with the best aesthetic scores (3.2.4)
    <<: *stage
    level: large
    select:
      t2i: {best: 0.5}
    readings: {mean: 0.5, max: 2, min_steps: 10, max_steps: 5000}
    learning_rate: 5e-5
    new_learning_rate: 5e-4
  sft:                 # uses the chat format, in which only the answers count in the loss (3.2.4)
    <<: *stage
    level: large
    dialogue: true
    readings: {mean: 1, max: 3, min_steps: 20, max_steps: 5000}
    learning_rate: 5e-5
    new_learning_rate: 5e-4
    decay: 0.7
    final_learning_rate: 0.05

reinforcement:         # GRPO of an adapter for the coarse scales, on the captions of the curated images (3.2.5)
  # The rewards are included above. For others, remove `reinforcement.rewards` there, and write them here.
  level: large
  prompts: {captions: 2000}
  steps: 200
  prompts_per_step: 2
  scales: 4
  kl_weight: 0.01
  learning_rate: 1e-4
  warmup_steps: 2
  checkpoint_every: 4
  sampling: {guidance: 1, temperature: 0.8, final_temperature: 0.4}
  judge_rollouts: false
  compare: {samples: 16, samples_per_prompt: 4}

evaluation:
  stages: [rl]
  prompts: captions
  samples_per_prompt: 2
  sampling: {guidance: 1.5, temperature: 0.6, final_temperature: 0.35, text_temperature: 0.1}

fit:
  mixture: {t2i: 0.42, understanding: 0.15, edit: 0.23, subject: 0.15, video: 0.05, web: 0.05, text: 0.25}
  stage_families:
    alignment: [t2i, understanding]
  needs:
    min_records: 100000
    instead: For usable images from less, use --recipe unified
  pixels: [64, 128, 256, 512, 1024]
  max_cpu_pixels: 64
  gpus_for_pixels: {512: 16, 1024: 128}
  rules:
    # The hardware decides the models and the optimizer. A run chooses the sharding by the GPUs' memory.
    cpu:
      when: {device: cpu, cluster: false}
      values:
        curation.t2i.main_subject.max_images: 400   # the most typical ones
        curation.t2i.captions.max_asked: 8
        curation.video.max_asked: 3
        tokens.views.flip: false                    # a mirror image takes as long to encode as another photo
        stages.alignment.readings.max_steps: 30
        stages.pretrain_small.readings.max_steps: 40
        stages.pretrain_large.readings.max_steps: 100
        stages.continued.readings.max_steps: 10
        stages.sft.readings.max_steps: 30
        reinforcement.steps: 4
        reinforcement.prompts.captions: 16
        evaluation.samples_per_prompt: 1
        metrics: null                               # --set 'metrics={}' adds them
    short_training:    # In the few steps that a CPU has time for, a LoRA with Muon learns more and forgets less.
      when: {device: cpu, cluster: false}
      values:
        model.context_mode: final
        stages.pretrain_small.trainable: new
        stages.pretrain_small.lora: {rank: 64}
        stages.pretrain_small.optimizer: muon
        stages.pretrain_small.learning_rate: 2e-3
        stages.pretrain_small.new_learning_rate: 1.5e-3
        stages.pretrain_large.trainable: new
        stages.pretrain_large.lora: {rank: 64}
        stages.pretrain_large.optimizer: muon
        stages.pretrain_large.learning_rate: 2e-3
        stages.pretrain_large.new_learning_rate: 1.5e-3
        stages.continued.trainable: new
        stages.continued.lora: {rank: 64}
        stages.continued.optimizer: muon
        stages.continued.learning_rate: 1e-3
        stages.continued.new_learning_rate: 7.5e-4
        stages.sft.trainable: new
        stages.sft.lora: {rank: 64}
        stages.sft.optimizer: muon
        stages.sft.learning_rate: 1e-3
        stages.sft.new_learning_rate: 7.5e-4
    bf16:              # only with instructions for it: emulated bf16 is slower than fp32
      when: {cpu_bf16: true}
      assumes: [launcher]
      values:
        inference.precision: bf16
        stages.*.cpu_precision: bf16
    threads:
      when: {device: cpu}
      values:
        tokenizer.threads: $threads
        stages.*.threads: $threads
        reinforcement.threads: $threads
    no_grpo:           # The 4 steps that a CPU has time for gain nothing. Setting any key of the section adds them.
      when: {device: cpu, cluster: false}
      assumes: [reinforcement]
      values: {reinforcement: null, evaluation.stages: [sft]}
    gpu:
      when: {device: cuda}
      values:
        model.pretrained: Qwen/Qwen2.5-0.5B-Instruct
        vlm.model: HuggingFaceTB/SmolVLM-500M-Instruct
        replay.texts: {share: 0.2, count: 8192, tokens: 256}
        tokens.device: cuda
        tokens.self_correction.top_k: 50
        tokenizer.preset: nextflow
        tokenizer.sizes: {multipliers: [1, 2, 2, 4]}
        tokenizer.losses: {}
        tokenizer.min_psnr: 15
        tokenizer.min_codebook_use: 0.05
        tokenizer.semantic: {pretrained: google/siglip2-base-patch16-naflex}
        tokenizer.batch_size: 32
        tokenizer.pixel: {steps: 50000, adversarial_start: 10000}
        tokenizer.joint: {steps: 20000, adversarial_start: 0}
        tokenizer.decoder: {steps: 20000, adversarial_start: 0}
        stages.*.packing.max_tokens: 5120
        stages.*.packing.fill: 1.0
        stages.alignment.learning_rate: 1e-3
        stages.pretrain_small.warmup_steps: 100
        reinforcement.checkpoint_every: 20
        reinforcement.compare.samples: 256
        family_evaluation.examples: 32
        metrics.samples: 100
    node:
      when: {device: cuda, min_gpus: 4}
      values:
        model.pretrained: Qwen/Qwen2.5-1.5B-Instruct
        vlm.model: HuggingFaceTB/SmolVLM2-2.2B-Instruct
    nodes:             # the paper's language model, without its vision tower (3.1)
      when: {device: cuda, min_gpus: 16, min_records: 5000000}
      values:
        model.pretrained: Qwen/Qwen2.5-VL-7B-Instruct

    # The amount of data decides the codebook, the batches, the lengths and the last rates.
    small_codebook:    # the preset's 32,768 codes are too many to fit to an autoencoder
      when: {device: cuda}
      assumes: [tokenizer.autoencoder]   # the rule is left out if you change this key
      values: {tokenizer.sizes.codebook_size: 512, tokens.self_correction.top_k: 2}
    large_codebook:
      when: {device: cuda, min_records: 100000}
      assumes: [tokenizer.autoencoder]
      values: {tokenizer.sizes.codebook_size: 4096, tokens.self_correction.top_k: 12}
    much_data:
      when: {device: cuda, min_records: 100000}
      values:
        tokens.views: null
        replay.texts.count: 131072
        stages.*.packing.held_out: 0.005
        stages.*.packs_per_step: 8
        stages.pretrain_small.readings.max_steps: null
        stages.pretrain_small.checkpoint_every: 1000
        stages.pretrain_large.readings.max_steps: null
        stages.pretrain_large.checkpoint_every: 1000
    millions:          # one reading, and then ever fewer records, in about the proportions of the paper's Table 2
      when: {device: cuda, min_records: 5000000}
      values:
        replay.texts: {share: 0.2, count: 2000000, tokens: 512}
        stages.*.packs_per_step: 32
        stages.alignment.readings.mean: 0.01
        stages.pretrain_small.readings.mean: 1
        stages.pretrain_small.warmup_steps: 500
        stages.pretrain_large.readings.mean: 0.2
        stages.pretrain_large.readings.max_steps: 200000   # which also limits the packs that are stored
        stages.continued.readings.mean: 0.02
        stages.continued.readings.max_steps: 20000
        stages.sft.readings.mean: 0.005
        stages.sft.learning_rate: 1e-5
        stages.sft.new_learning_rate: 1e-4

    # The image size decides the levels, the length of a pack, and the smallest usable image.
    pixels_128:
      when: {pixels: [128]}
      values:
        levels.small.schedule: [1, 2, 3, 4, 6, 8]
        levels.large.schedule: [1, 2, 3, 4, 6, 8, 12, 16]
        stages.*.packing.max_tokens: 5120   # a clip of three frames must fit
        reinforcement.scales: 6
    from_256:
      when: {pixels: [256, 512, 1024]}
      values:
        levels.small.schedule: [1, 2, 3, 4, 6, 8, 12, 16]
        levels.large.schedule: [1, 2, 3, 4, 6, 8, 12, 16, 32]
        stages.*.packing.max_tokens: 5120
        reinforcement.scales: 8
        # As in the paper, only grids of over a thousand codes are reweighted (eq. 2). Small ones lose by it.
        stages.pretrain_large.scale_reweight: 0.9
        stages.continued.scale_reweight: 0.9
        stages.sft.scale_reweight: 0.9
        curation.t2i.filters.min_side: 128
        curation.t2i.main_subject.min_side: 224
        curation.edit.filters.min_side: 128
        curation.subject.filters.min_side: 128
        curation.video.filters.min_side: 128
        curation.web.images.min_side: 128
    from_512:          # the 41 aspect ratios of the paper's Table 14
      when: {pixels: [512, 1024]}
      values:
        levels.small: {schedule: table14, scales: 16, cell: 8, max_frames: 3}   # 256 pixels, 3,684 tokens
        levels.large: {schedule: table14, scales: 18, cell: 8, max_frames: 3}   # 512 pixels, 10,084 tokens
        tokens.views: null
        stages.*.packing.max_tokens: 32768
        stages.pretrain_small.scale_reweight: 0.9
        curation.t2i.filters.min_side: 256
        curation.edit.filters.min_side: 256
        curation.subject.filters.min_side: 256
        curation.video.filters.min_side: 256
        curation.web.images.min_side: 256
    pixels_1024:       # pretraining stays at 256 and 512 pixels, and `continued` is the first stage at 1,024
      when: {pixels: [1024]}
      values:
        levels:
          small: {schedule: table14, scales: 16, cell: 8, max_frames: 3}
          medium: {schedule: table14, scales: 18, cell: 8, max_frames: 3}
          large: {schedule: table14, scales: 19, cell: 8, max_frames: 2}        # 26,468 tokens
        stages.pretrain_large.level: medium
        stages.continued.packing.max_tokens: 57344
        stages.sft.packing.max_tokens: 57344
        model.max_scales: 19
        model.max_positions: 65536
    whole_photos:      # Cropping to the subject helps only a training as short as a CPU's.
      when: {device: cuda}
      values: {curation.t2i.main_subject: null}

    # These follow from the values above.
    all_gpus:          # one worker for each GPU, among which the fit splits each batch
      when: {device: cuda}
      values:
        tokenizer.workers: $gpus
        stages.*.workers: $gpus
        reinforcement.workers: $gpus
    readings:          # store no more views and packs than the stages read
      values:
        tokens.views.count: $readings
        stages.*.packing.max_packs: $readings
