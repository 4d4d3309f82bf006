# yaml-language-server: $schema=recipe.schema.json
# The whole pipeline with a new model. The recipe `unified` chooses this file for a large dataset.
#
#     nextscale run --recipe unified-scratch --set sources.t2i.uri=data/photos --set sources.edit.uri=data/edits
#
# See docs/guide/unified.md; demo.yaml explains each section. The section `fit` at the end sets the mixture from the
# sources, and adapts the model's size and the batches to the machines: see docs/reference/fit.md.

format: 3
name: unified
seed: 0

sources: {}

curation:
  t2i:
    filters: {min_side: 64, max_border: 1, max_frame: 1}   # a clear sky is no border
    captions:
      fallback: "{folder} photo"   # for the images that the VLM leaves out
    main_subject: {}   # crop each photo to its subject; null keeps it whole
  understanding: {inverted: 1, rewritten: 0, knowledge: 0, text_rich: null}   # each image, then its caption
  edit:
    target: {add: 1, remove: 1, replace: 1, recolour: 1, move: 1, resize: 1, background: 1, lighting: 1, zoom: 1, viewpoint: 1, text: 1, style: 1, other: 1}
    met: 0             # keep every good edit, instead of balancing the tasks
    max_bad: 0.5       # your edits are one subset, which a few bad ones must not reject as a whole
    filters: {max_size_difference: null}
  subject:
    filters: {min_side: 64, max_border: 1, max_frame: 1}
    encoder: {kind: transformers, model: facebook/dinov2-small}
    judge: source      # the folders say which images show one subject; a small VLM would only lose pairs
  video:
    flow: {kind: raft}
    max_frames: 3
  web:
    documents: {max_images: 3, max_text_bytes: 800}   # what fits into a pack of 2,048 tokens

vlm:                   # writes the missing captions, and the texts between the frames of a clip
  kind: transformers
  model: HuggingFaceTB/SmolVLM-256M-Instruct
  max_tokens: 48
  max_malformed: 1     # so small a model often answers badly, which must not stop the run
  max_identical: null

levels:
  small: {schedule: [1, 2, 3, 4, 6, 8], cell: 8}       # 64 pixels, 130 tokens
  large: {schedule: [1, 2, 3, 4, 6, 8, 16], cell: 8}   # 128 pixels, 386 tokens

tokenizer:
  autoencoder: stabilityai/sd-vae-ft-mse   # MIT licence, 335 MB
  small_decoder: auto                      # for GRPO's rollouts; with another autoencoder, none is used
  level: large
  sizes: {codebook_size: 512}

tokenizer_evaluation: {pictures: 4}

tokens:
  views: {count: 18}
  self_correction: {probability: 0.5, share: 0.5, top_k: 8}

model:
  preset: tiny
  sizes: {hidden: 128, layers: 4, heads: 2, kv_heads: 2, intermediate: 336}
  input_features: accumulated
  context_mode: final
  extra_inputs: [position, neighbours, source, prompt]   # `source` shows each cell the input image
  separate_heads: true
  passes: 16           # sample each scale in passes, which keeps detail sharp

stages:                # on Ray Train, with DeepSpeed
  pretrain_small:
    level: small
    # Only single photos vary between readings (`tokens.views`), so other families are limited to the mean.
    readings: {mean: 12, max: {t2i: 36, understanding: 36}, min_steps: 100, max_steps: 25000}
    packs_per_step: 2
    workers: 2
    optimizer: sharded_muon
    learning_rate: 1e-2
    decay: 0           # the next stage goes on at the same rate
    scale_reweight: 0.5
    checkpoint_every: 200
    packing: &packing
      max_tokens: 2048
      fill: 1.0
      oversize: alone  # a clip costs more FLOPs than the images that fill a pack
      held_out: 0.1
      min_held_out: 4  # a family that cannot spare any document is left out, and the others go on
      repeat_scarce: true
      compact: true
      min_balance: 0
  pretrain_large:
    level: large
    readings: {mean: 14, max: {t2i: 42, understanding: 42}, min_steps: 300, max_steps: 100000}
    packs_per_step: 2
    workers: 2
    optimizer: sharded_muon
    learning_rate: 1e-2
    decay: 0.6
    final_learning_rate: 0.02
    scale_reweight: 0.5
    checkpoint_every: 200
    packing: *packing

reinforcement:         # GRPO, on the captions of the curated images
  level: large
  prompts: {captions: 2000}
  steps: 200
  prompts_per_step: 2
  pictures_per_prompt: 12
  pictures_per_batch: 12
  scales: 6            # all but the finest
  scale_reweight: 0.5
  kl_weight: 0.1
  learning_rate: 2e-3
  warmup_steps: 2
  checkpoint_every: 4
  sampling: {guidance: 1, temperature: 0.7, final_temperature: 0.4}
  rewards:
    dinov2:            # look like the photos in the prompt's folder, and unlike the other images of the group
      kind: likeness
      encoder: {kind: transformers, model: facebook/dinov2-small}
      side: 98
      by: class
      references: 48
      nearest: 4
      contrast: 0.5
      variety: 0.3
    colours: {kind: colours, weight: 0.5}
    siglip: {kind: clip, encoder: {kind: transformers, model: google/siglip-base-patch16-224}, weight: 0}   # only a judge
  judge_rollouts: false
  reliability_groups: 2
  compare: {samples: 32, samples_per_prompt: 4}

evaluation:
  stages: [rl]
  prompts: captions
  samples_per_prompt: 2
  sampling:
    guidance: 1.2
    final_guidance: 2
    image_guidance: 1  # training drops only texts, so guidance must not drop an input image
    temperature: 0.6
    final_temperature: 0.35
    text_temperature: 0.1

family_evaluation: {examples: 8}

metrics: {samples: 32, searched: 1000}

fit:
  mixture: {t2i: 0.45, understanding: 0.05, edit: 0.25, subject: 0.15, video: 0.1, text: 0.1}
  source_defaults:
    t2i: {shard_records: 64, drop_shards: 256}
    edit: {shard_records: 32, drop_shards: 512}
    subject: {shard_records: 32, drop_shards: 512, one_subject_per_folder: true}
    video: {shard_records: 2, drop_shards: 512}
  pixels: [128, 256]   # a smaller photograph has too few of the autoencoder's 8x8 cells
  max_cpu_pixels: 128
  rules:
    level:
      when: {pixels: [256]}
      values:
        levels.small.schedule: [1, 2, 3, 4, 6, 8, 16]
        levels.large.schedule: [1, 2, 3, 4, 6, 8, 16, 32]
        curation.t2i.filters.min_side: 128
        curation.t2i.main_subject.min_side: 224
        curation.edit.filters.min_side: 128
        curation.subject.filters.min_side: 128
        curation.video.filters.min_side: 128
        curation.web.images.min_side: 128
        curation.web.documents.max_text_bytes: 3600
        stages.pretrain_small.packing.max_tokens: 8192
        stages.pretrain_large.packing.max_tokens: 8192
    gpu:
      when: {device: cuda}
      values: {tokens.device: cuda, metrics.samples: 100, reinforcement.compare.samples: 256, family_evaluation.examples: 32}
    remote_gpus:       # `auto` would not start a cluster's GPU nodes, or would evaluate on its head node's CPU
      when: {remote_gpus: true}
      values: {device: cuda}
    medium_model:      # a GPU can train a larger model, if there is data for it
      when: {device: cuda, min_records: 10000}
      assumes: [model.pretrained]   # the rule is left out if you change this key
      values:
        model.sizes: {hidden: 512, layers: 8, heads: 8, kv_heads: 8, intermediate: 1408}
        stages.pretrain_small.learning_rate: 4e-3
        stages.pretrain_small.warmup_steps: 200
        stages.pretrain_small.checkpoint_every: 1000
        stages.pretrain_small.packing.max_tokens: 16384
        stages.pretrain_large.learning_rate: 4e-3
        stages.pretrain_large.checkpoint_every: 1000
        stages.pretrain_large.packing.max_tokens: 16384
    large_model:
      when: {device: cuda, min_records: 500000}
      assumes: [model.pretrained]
      values:
        model.sizes: {hidden: 1024, layers: 16, heads: 16, kv_heads: 16, intermediate: 2816}
        stages.pretrain_small.learning_rate: 2e-3
        stages.pretrain_small.packs_per_step: 8
        stages.pretrain_large.learning_rate: 2e-3
        stages.pretrain_large.packs_per_step: 8
    all_gpus:          # one worker for each GPU, among which the fit splits each batch
      when: {device: cuda}
      values: {stages.pretrain_small.workers: $gpus, stages.pretrain_large.workers: $gpus, reinforcement.workers: $gpus}
    cpu:               # two cores take up to an hour for a few hundred records of each family
      when: {device: cpu, cluster: false}
      values:
        curation.t2i.main_subject.max_images: 400   # the most typical ones
        curation.t2i.captions.max_asked: 32
        curation.video.max_asked: 8
        tokens.views.flip: false                    # a mirror image takes as long to encode as another photo
        stages.pretrain_small.readings.max_steps: 300
        stages.pretrain_large.readings.max_steps: 1000
        reinforcement.steps: 8
        reinforcement.prompts.captions: 16
        metrics: null                               # they take three minutes; --set 'metrics={}' adds them
    quick_rollouts:    # the small decoder leaves a CPU time for more steps
      when: {device: cpu, cluster: false}
      assumes: [tokenizer.autoencoder, tokenizer.pretrained, tokenizer.small_decoder]
      values: {reinforcement.steps: 36}
    threads:
      when: {device: cpu}
      assumes: [reinforcement.workers]
      values: {reinforcement.threads: $threads}
    shortlist:         # look at all photos coarsely, and in full only at three times as many as are kept
      when: {device: cpu, cluster: false, min_images: 2000}
      values: {curation.t2i.main_subject.shortlist: 3}
    bf16:              # only with instructions for it: emulated bf16 is slower than fp32
      when: {cpu_bf16: true}
      assumes: [launcher]
      values: {inference.precision: bf16}
    dis:
      when: {raft_unavailable: true}
      assumes: [curation.video.flow]
      values: {curation.video.flow: {kind: dis}}
    readings:          # store no more views and packs than the stages read
      values:
        tokens.views.count: $readings
        stages.pretrain_small.packing.max_packs: $readings
        stages.pretrain_large.packing.max_packs: $readings
