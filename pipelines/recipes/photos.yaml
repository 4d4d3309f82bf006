# yaml-language-server: $schema=recipe.schema.json
# A folder of photographs, with or without captions, to a model that generates and describes them.
#
#     nextscale run --recipe photos --set sources.t2i.uri=./holiday
#
# No tokenizer is trained: a published autoencoder gets a multi-scale codebook. See docs/photos.md; demo.yaml
# explains each section.
#
# In a new home, `--recipe photos` adds these settings. Add them yourself if you copy this file:
#
#     model.passes: 16                              # sample each scale in passes, which keeps detail sharp
#     curation.t2i.main_subject: {max_images: 400}  # crop to the subject, and keep the most typical photos
#     stages.pretrain.steps: 1400
#     tokens.views.flip: false                      # this and the next line only for more than 200 photos
#     stages.pretrain.packing.held_out: 0.1
#
# With a GPU, it keeps all photos, and trains a larger transformer at 256 pixels.

format: 2
name: photos
seed: 0

sources:
  t2i: {kind: folder, uri: ./pictures, shard_records: 64, drop_shards: 256}

curation:
  t2i:
    filters: {min_side: 64, max_border: 1, max_frame: 1}   # a clear sky is no border
    captions:
      fallback: "{folder} photo"   # roses/1.jpg without a caption gets "roses photo"
  understanding: {inverted: 1, rewritten: 0, knowledge: 0, text_rich: null}   # each image, then its caption

# To let a model write the missing captions instead, in about five core-seconds each:
# vlm: {kind: transformers, model: HuggingFaceTB/SmolVLM-256M-Instruct}

levels:
  photo: {schedule: [1, 2, 3, 4, 6, 8, 16], cell: 8}   # 386 tokens

tokenizer:
  autoencoder: stabilityai/sd-vae-ft-mse   # MIT licence, 335 MB
  sizes: {codebook_size: 512}

tokenizer_evaluation: {pictures: 8}   # a core takes seconds for each

tokens:
  views: {count: 18}
  self_correction: {probability: 0.5, share: 0.5, top_k: 8}

model:
  preset: tiny
  sizes: {hidden: 128, layers: 4, heads: 2, kv_heads: 2, intermediate: 336}
  input_features: accumulated
  context_mode: final
  extra_inputs: [position, neighbours, prompt]
  separate_heads: true

stages:
  pretrain:
    level: photo
    mixture: {t2i: 0.87, understanding: 0.13}
    steps: 3000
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

metrics: {samples: 32, searched: 1000}
