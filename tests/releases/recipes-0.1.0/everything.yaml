# A recipe of release 0.1.0 with every optional section and asset.
name: everything
sources:
  t2i: {kind: mix, parts: {web: {kind: coyo, uri: /data/coyo}, drawn: {kind: scenes, count: 10}}}
  understanding: {kind: llava_onevision, uri: /data/llava}
  edit: {kind: realedit, uri: /data/realedit}
  subject: {kind: omnicorpus, uri: /data/omnicorpus}
  text: {kind: megamath, uri: /data/megamath}
curation:
  t2i: {embedding: {}, selection: {min_aesthetic: 1}, captions: {by: vlm}, topics: {by: picture}}
  understanding: {text_rich: {}}
  edit: {synthetic: {}}
vlm: {kind: openai, base_url: "http://127.0.0.1:8000/v1", model: judge}
levels:
  "256": {schedule: table14, scales: 12}
  "512": {schedule: table14, scales: 16}
tokenizer: {preset: tiny, level: "256", face_oversampling: 3, pixel: {steps: 1}, joint: {steps: 1}, decoder: {steps: 1}}
model: {preset: tiny}
stages:
  pretrain_256: &stage
    level: "256"
    mixture: {t2i: 1, edit: 1, subject: 1, text: 1, understanding: 1}
    steps: 1
    learning_rate: 1e-3
    packing: {max_tokens: 4096}
  pretrain_512: {<<: *stage, level: "512"}
evaluation: {stages: [pretrain_256, pretrain_512]}
