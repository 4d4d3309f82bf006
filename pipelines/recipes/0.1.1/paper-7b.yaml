# `paper-7b` for homes that began with it before 0.2.0: it keeps their results in use. See ../paper-7b.yaml.

format: 2
name: paper-7b
seed: 0
launcher: ray_jobs
ray_address: http://127.0.0.1:8265
device: cuda

sources:
  t2i:
    kind: mix
    parts:
      megalith: {kind: megalith, uri: s3://data/megalith-10m}
      common_catalog: {kind: common_catalog, uri: s3://data/commoncatalog-cc-by}
      relaion: {kind: relaion, uri: s3://data/relaion}
  understanding: {kind: llava_onevision, uri: s3://data/llava-onevision}
  edit:
    kind: mix
    parts:
      uniworld: {kind: uniworld, uri: s3://data/uniworld-v1}
      realedit: {kind: realedit, uri: s3://data/realedit}
      sharegpt4o: {kind: sharegpt4o, uri: s3://data/sharegpt-4o-image}
  subject: {kind: omnicorpus, uri: s3://data/omnicorpus-cc}
  video: {kind: koala, uri: s3://data/koala-36m}
  text:
    kind: mix
    parts:
      nemotron_cc: {kind: nemotron_cc, uri: s3://data/nemotron-cc}
      megamath: {kind: megamath, uri: s3://data/megamath}

expected:
  t2i: {count: 2e9, kilobytes: 100, megapixels: 0.5, text_tokens: 150}
  understanding: {count: 4e6}
  edit: {count: 25e6, kilobytes: 400, megapixels: 2}
  subject: {count: 1e7}
  video: {count: 5e8, kilobytes: 200, megapixels: 30}
  text: {count: 8e8, kilobytes: 4, megapixels: 0, text_tokens: 900}

curation:
  t2i:
    filters: {min_side: 256}
    similar_across_drops: true
    embedding: {encoder: {kind: open_clip}, aesthetic: {kind: laion, weights: ./sac+logos+ava1-l14-linearMSE.pth}}
    selection: {min_aesthetic: 5, min_similarity: auto}
    captions: {by: vlm}
  understanding: {}
  edit: {}
  thinking: {share: 0.0005}

vlm: {kind: openai, base_url: "http://127.0.0.1:8000/v1", model: Qwen/Qwen2.5-VL-7B-Instruct}

levels:
  "256": {schedule: table14, scales: 12}
  "512": {schedule: table14, scales: 16, max_frames: 5}
  "1024": {schedule: table14, scales: 18, max_frames: 3}

tokenizer:
  preset: nextflow
  drops: [t2i-0000, t2i-0001, t2i-0002, t2i-0003]
  level: ["256", "512", "1024"]
  batch_size: 256
  workers: 8
  ema: 0.9999
  face_oversampling: 3
  semantic: {pretrained: google/siglip2-so400m-patch16-naflex}
  pixel: {steps: 500_000, adversarial_start: 20_000}
  joint: {steps: 200_000, adversarial_start: 0}
  decoder: {steps: 200_000, adversarial_start: 0}

tokens:
  device: cuda
  only_used: true
  self_correction: {probability: 1.0, share: 0.6, top_k: 50}

model:
  pretrained: Qwen/Qwen2.5-VL-7B-Instruct

stages:
  alignment:
    level: "256"
    trainable: new
    mixture: {t2i: 0.5, understanding: 0.5}
    tokens: 0.01e12
    learning_rate: 1e-3
    packs_per_step: 1024
    workers: 1024
    packing: &packing {max_tokens: 32_768, held_out: 0.001}
  pretrain_256:
    level: "256"
    mixture: {text: 0.171, t2i: 0.584, understanding: 0.161, video: 0.084}
    tokens: 3.4e12
    learning_rate: 1e-4
    packs_per_step: 1024
    workers: 1024
    gradient_checkpointing: true
    checkpoint_every: 1000
    packing: *packing
  pretrain_512:
    level: "512"
    mixture: {text: 0.161, t2i: 0.735, edit: 0.084, video: 0.021}
    tokens: 1.8e12
    learning_rate: 1e-4
    scale_reweight: 0.9
    packs_per_step: 1024
    workers: 1024
    gradient_checkpointing: true
    checkpoint_every: 1000
    packing: *packing
  pretrain_1024:
    level: "1024"
    mixture: {text: 0.234, t2i: 0.512, edit: 0.203, video: 0.051}
    tokens: 0.2e12
    learning_rate: 1e-4
    scale_reweight: 0.9
    packs_per_step: 1024
    workers: 1024
    gradient_checkpointing: true
    checkpoint_every: 500
    packing: *packing
  continued:
    level: "1024"
    mixture: {text: 0.336, t2i: 0.461, edit: 0.203}
    select:
      t2i: {min_aesthetic: 6}
    tokens: 0.2e12
    learning_rate: 5e-5
    scale_reweight: 0.9
    packs_per_step: 1024
    workers: 1024
    gradient_checkpointing: true
    checkpoint_every: 500
    packing: *packing
  sft:
    level: "1024"
    dialogue: true
    mixture: {text: 0.387, t2i: 0.512, edit: 0.102}
    tokens: 0.02e12
    learning_rate: 1e-5
    scale_reweight: 0.9
    packs_per_step: 256
    workers: 256
    gradient_checkpointing: true
    packing: *packing

reinforcement:
  level: "1024"
  scales: 8
  scale_reweight: 0.9
  prompts: {path: ./rl-prompts.jsonl}
  rewards:
    objects: {kind: http, url: "http://geneval:9000"}
    taste: {kind: http, url: "http://pickscore:9000", weight: 0}
  steps: 1000
  prompts_per_step: 48
  pictures_per_prompt: 16
  learning_rate: 1e-4
  kl_weight: 0.01
  lag: 1
  workers: 8
  rollout_actors: 24
  reward_actors: 8

evaluation:
  stages: [pretrain_256, pretrain_512, pretrain_1024, continued, sft, rl]
  prompts: [a red panda in the snow, a street in Lisbon at dusk, a glass of lemonade on a wooden table]
