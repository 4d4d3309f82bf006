# Every YAML example in the README and docs of release 0.1.0, without comments.
--- # README.md
model:
  pretrained: Qwen/Qwen2.5-0.5B
--- # docs/curation.md
curation:
  t2i:
    filters: {min_side: 256, max_aspect: 4, min_sharpness: 5, max_border: 0.4, max_frame: 0.05}
    duplicates: {max_distance: 2, max_colour_difference: 8}
    embedding:
      encoder: {kind: open_clip, model: "hf-hub:timm/ViT-SO400M-16-SigLIP2-384"}
      aesthetic: {kind: laion, weights: ./sac+logos+ava1-l14-linearMSE.pth}
    selection: {min_aesthetic: 5, min_similarity: 0.95}
    topics:
      taxonomy: {animals: [cat, dog, polar bear], food: [apple, bread]}
      by: picture
      prompt: "a photo of a {}"
      min_probability: 0.3
    balance:
      target: {animals: 2, food: 1, other: 1}
      total: 100_000
    captions: {by: vlm, min_characters: 3, max_characters: 2000}
--- # docs/curation.md
sources:
  text:
    kind: mix
    parts:
      web: {kind: nemotron_cc, uri: s3://bucket/nemotron}
      mathematics: {kind: megamath, uri: s3://bucket/megamath}
curation:
  text:
    weights: {web: 3, mathematics: 1}
    filters: {min_alphabetic: 0.6}
--- # docs/curation.md
sources:
  subject: {kind: folder, uri: ./albums}
curation:
  subject:
    max_group: 32
    min_similarity: 0.6
    max_similarity: 0.97
    pairs_per_picture: 3
vlm: {kind: openai, base_url: "http://127.0.0.1:8000/v1", model: Qwen/Qwen2.5-VL-7B-Instruct, api_key: null}
--- # docs/curation.md
sources:
  edit: {kind: uniworld, uri: ./UniWorld-V1}
curation:
  edit:
    judge: vlm
    tasks: vlm
    max_bad: 0.05
    met: 1
vlm: {kind: openai, base_url: "http://127.0.0.1:8000/v1", model: Qwen/Qwen2.5-VL-7B-Instruct, api_key: null}
--- # docs/curation.md
curation:
  edit:
    target: {recolour: 1, background: 1, lighting: 1, viewpoint: 1}
    synthetic: {per_picture: 0.5}
--- # docs/extraction.md
tokens:
  self_correction: {probability: 1.0, share: 0.6, top_k: 50}
  device: cpu
  min_psnr: 10.0
  max_errored: 0.02
  workers: null
  gpus_per_worker: 1.0
  prefetch: 64
--- # docs/packing.md
stages:
  pretrain_512:
    level: "512"
    mixture: {t2i: 0.70, text: 0.19, edit: 0.08, subject: 0.03}
    packs_per_step: 1024
    packing:
      max_tokens: 32768
      fill: 0.95
      attention_cost: 2.0
      repeats: {edit: 2}
--- # docs/scheduling.md
tokenizer:
  drops: [t2i-0000, t2i-0001]
--- # docs/sources.md
sources:
  t2i: {kind: common_catalog, uri: s3://data/commoncatalog-cc-by}
  understanding: {kind: llava_onevision, uri: s3://data/llava-onevision}
  edit: {kind: uniworld, uri: s3://data/uniworld-v1}
  subject: {kind: omnicorpus, uri: s3://data/omnicorpus-cc}
  text: {kind: nemotron_cc, uri: s3://data/nemotron-cc}
--- # docs/sources.md
sources:
  t2i: {kind: folder, uri: ./pictures, shard_records: 256}
--- # docs/sources.md
sources:
  t2i: {kind: webdataset, uri: s3://data/tars, caption_key: caption}
--- # docs/sources.md
sources:
  t2i: {kind: parquet, uri: ./tables, image_column: image, caption_column: caption}
--- # docs/sources.md
sources:
  t2i: {kind: jsonl, uri: ./lists, image_key: image, caption_key: caption}
--- # docs/sources.md
sources:
  t2i: {kind: scenes, count: 3000, size: 64, seed: 0}
--- # docs/sources.md
sources:
  t2i: {kind: common_catalog, uri: s3://data/commoncatalog-cc-by}
--- # docs/sources.md
sources:
  t2i: {kind: megalith, uri: ./megalith-10m, fetch: {contact: "https://example.com/about-us", per_host: 8}}
--- # docs/sources.md
sources:
  t2i: {kind: relaion, uri: ./relaion2B-en-research-safe}
--- # docs/sources.md
sources:
  t2i: {kind: coyo, uri: ./coyo-700m/data, shard_records: 5000}
--- # docs/sources.md
sources:
  t2i:
    kind: mix
    parts:
      catalog: {kind: common_catalog, uri: s3://data/commoncatalog-cc-by}
      megalith: {kind: megalith, uri: s3://data/megalith-10m}
--- # docs/sources.md
sources:
  t2i:
    kind: coyo
    uri: s3://data/coyo-700m
    fetch:
      contact: "https://example.com/about-us"
      connections: 32
      per_host: 4
      timeout: 20
      attempts: 3
      max_bytes: 50_000_000
      respect_noai: true
      max_errored: 0.5
      round: 1
--- # docs/sources.md
sources:
  subject: {kind: folder, uri: ./albums}
--- # docs/sources.md
sources:
  subject: {kind: scene_albums, count: 500, album_pictures: 5}
--- # docs/sources.md
sources:
  subject: {kind: omnicorpus, uri: s3://data/omnicorpus-cc/CC-MAIN-2016-26, shard_records: 2000}
--- # docs/sources.md
sources:
  edit: {kind: scene_edits, count: 500, wrong: 0.02}
--- # docs/sources.md
sources:
  edit: {kind: uniworld, uri: s3://data/uniworld-v1}
--- # docs/sources.md
sources:
  edit: {kind: realedit, uri: ./realedit, image_folder: images}
--- # docs/sources.md
sources:
  edit: {kind: sharegpt4o, uri: ./sharegpt-4o-image}
--- # docs/sources.md
sources:
  understanding: {kind: llava_onevision, uri: s3://data/llava-onevision}
--- # docs/sources.md
sources:
  text: {kind: scene_texts, count: 2000}
--- # docs/sources.md
sources:
  text: {kind: jsonl, uri: ./texts, text_key: text}
--- # docs/sources.md
sources:
  text:
    kind: mix
    parts:
      web: {kind: nemotron_cc, uri: s3://data/nemotron-cc}
      mathematics: {kind: megamath, uri: s3://data/megamath}
--- # docs/vlm.md
vlm: {kind: source}
--- # docs/vlm.md
vlm:
  kind: openai
  base_url: http://127.0.0.1:8000/v1
  model: Qwen/Qwen2.5-VL-7B-Instruct
  api_key: null
  concurrency: 64
--- # docs/vlm.md
vlm:
  kind: openai
  base_url: https://api.example.com/v1
  model: some-vision-model
  api_key: EXAMPLE_API_KEY
  concurrency: 16
  requests_per_minute: 600
  input_price: 0.15
  output_price: 0.60
--- # docs/vlm.md
vlm: {kind: vllm, model: /models/Qwen2.5-VL-7B-Instruct, engines: 4}
--- # docs/vlm.md
vlm:
  kind: openai
  min_answered: 0.98
  round: 1
--- # docs/vlm.md
vlm:
  kind: openai
  prompts:
    caption: |
      Describe this picture in one German sentence. It came with the words: {caption}
      Answer with one JSON object: {"caption": "the sentence"}
