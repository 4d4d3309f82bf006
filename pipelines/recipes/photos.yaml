# yaml-language-server: $schema=recipe.schema.json
# A folder of photographs, with or without captions, to a model that generates and describes them.
#
#     nextscale run --recipe photos --set sources.t2i.uri=./holiday
#
# It is the model of unified-scratch.yaml with one stage, and without the other families and GRPO. No tokenizer is trained:
# a published autoencoder gets a multi-scale codebook. See docs/guide/photos.md.

format: 3
name: photos
include:
  unified-scratch: [
    seed, curation.t2i, curation.understanding, tokenizer.autoencoder, tokenizer.sizes, tokens, model, metrics,
    fit.pixels, fit.max_cpu_pixels, fit.rules.remote_gpus, fit.rules.shortlist,
  ]

sources:
  t2i: {kind: folder, uri: ./pictures, shard_records: 64, drop_shards: 256}

# roses/1.jpg without a caption gets "roses photo". To let a model write such captions, in about five core-seconds each:
# vlm: {kind: transformers, model: HuggingFaceTB/SmolVLM-256M-Instruct}

levels:
  photo: {schedule: [1, 2, 3, 4, 6, 8, 16], cell: 8}   # 386 tokens

tokenizer_evaluation: {pictures: 8}   # a core takes seconds for each

model: {extra_inputs: [position, neighbours, prompt]}

stages:
  pretrain:
    level: photo
    mixture: {t2i: 0.87, understanding: 0.13}
    readings: {mean: 16, max: 48, min_steps: 1400, max_steps: 100000}   # fewer steps give no clear images
    packs_per_step: 1
    workers: 1
    optimizer: muon
    learning_rate: 1e-2
    decay: 0.6            # a run with more steps resumes from before the decay
    final_learning_rate: 0.02
    scale_reweight: 0.5
    checkpoint_every: 250
    packing: {max_tokens: 3264, fill: 1.0, held_out: 0.04, repeat_scarce: true, min_balance: 0}

evaluation:
  stages: [pretrain]
  prompts: captions
  samples_per_prompt: 3
  sampling: {guidance: 1.2, final_guidance: 2, temperature: 0.6, final_temperature: 0.35, text_temperature: 0.1}

fit:
  rules:
    level:
      when: {pixels: [256]}
      values:
        levels.photo.schedule: [1, 2, 3, 4, 6, 8, 16, 32]
        curation.t2i.filters.min_side: 128
        curation.t2i.main_subject.min_side: 224
    gpu:
      when: {device: cuda}
      values: {tokens.device: cuda, stages.pretrain.packing.max_tokens: 8192}
    transformer:        # a GPU can train a larger model, if there are photos for it
      when: {device: cuda, min_records: 10000}
      assumes: [model.pretrained]   # the rule is left out if you change this key
      values:
        model.sizes: {hidden: 512, layers: 8, heads: 8, kv_heads: 8, intermediate: 1408}
        stages.pretrain.learning_rate: 4e-3
        stages.pretrain.warmup_steps: 200
        stages.pretrain.checkpoint_every: 1000
        stages.pretrain.packing.max_tokens: 32768
    large_model:
      when: {device: cuda, min_records: 500000}
      assumes: [model.pretrained]
      values:
        model.sizes: {hidden: 1024, layers: 16, heads: 16, kv_heads: 16, intermediate: 2816}
        stages.pretrain.learning_rate: 2e-3
        stages.pretrain.packs_per_step: 4
    all_gpus:           # one worker for each GPU, among which the fit splits the batch
      when: {device: cuda}
      values: {stages.pretrain.workers: $gpus}
    cpu:                # two cores take about half an hour for 400 photos
      when: {device: cpu, cluster: false}
      values:
        curation.t2i.main_subject.max_images: 400   # the most typical ones
        stages.pretrain.readings.max_steps: 4000
    workers:
      when: {device: cpu}
      assumes: [stages.pretrain.workers]
      values: {stages.pretrain.threads: $threads}
    many_photos:
      when: {device: cpu, cluster: false, min_images: 201}
      values:
        tokens.views.flip: false                # a mirror image takes as long to encode as another photo
        stages.pretrain.packing.held_out: 0.1   # the Fréchet distance, precision and recall need 32 photos
    bf16:               # only with instructions for it: emulated bf16 is slower than fp32
      when: {cpu_bf16: true}
      assumes: [launcher]
      values: {inference.precision: bf16, stages.pretrain.cpu_precision: bf16}
    readings:           # store no more views and packs than the stages read
      values:
        tokens.views.count: $readings
        stages.pretrain.packing.max_packs: $readings
