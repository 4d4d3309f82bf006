# Guidance and temperature for the model `builtin`. The variants share the model, and differ in the evaluation.
#
#     nextscale run --recipe bench/ablations/sampling.yaml --home ./sampling
#     python -m bench.ablations.record ./sampling --curves

format: 2
name: sampling
variants:
  falling: {evaluation.sampling: {guidance: 1, temperature: 0.8, final_temperature: 0.1}}
  guided: {evaluation.sampling: {guidance: 1.3, temperature: 0.8, final_temperature: 0.8}}
  guided_falling: {evaluation.sampling: {guidance: 1.3, temperature: 0.8, final_temperature: 0.1}}
  guided_cold: {evaluation.sampling: {guidance: 1.3, temperature: 0.3, final_temperature: 0.1}}
  strongly_guided: {evaluation.sampling: {guidance: 3, temperature: 0.8, final_temperature: 0.1}}

sources:
  t2i: {kind: scenes, count: 100}
curation:
  t2i:
    filters: {min_side: 64, min_entropy: 0.27, min_sharpness: 10, max_border: 0.94, max_frame: 1}
model: {pretrained: builtin}
stages:
  unchanged: {steps: 1, workers: 1, learning_rate: 0}
evaluation:
  stages: [unchanged]
  prompts: 120
  samples_per_prompt: 1
  sampling: {guidance: 1, temperature: 1, final_temperature: 1}
