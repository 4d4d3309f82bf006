# yaml-language-server: $schema=recipe.schema.json
# The whole pipeline from the shipped model `unified-base`. The recipe `unified` chooses this file for a small dataset.
#
#     nextscale run ./data --recipe unified-continue
#
# It states only what differs from unified-scratch.yaml. See docs/guide/unified.md.

format: 3
include:
  unified-scratch: [
    name, seed, sources, curation, vlm, levels, tokenizer, tokenizer_evaluation, tokens, model, stages, reinforcement,
    evaluation, family_evaluation, metrics, fit.mixture, fit.source_defaults, fit.rules.gpu, fit.rules.remote_gpus,
    fit.rules.all_gpus, fit.rules.cpu, fit.rules.threads, fit.rules.shortlist, fit.rules.bf16, fit.rules.dis, fit.rules.readings,
  ]

tokenizer: {pretrained: unified-base}   # the base's own tokenizer, which stays frozen
model: {pretrained: unified-base, text_tokenizer: unified-base, preset: null, sizes: null}   # 4 layers of width 128

stages:
  pretrain_small:
    <<: &rates {learning_rate: 1e-3, embedding_learning_rate: 1e-2, caption_dropout: {t2i: 0.1}}   # new words learn faster
    level: large       # the base knows only 128 pixels
    readings: {mean: 1, max: {t2i: 3, understanding: 3}, min_steps: 10, max_steps: 2000}
    warmup_steps: 10
  pretrain_large:
    <<: *rates
    readings: {mean: 3, max: {t2i: 9, understanding: 9}, min_steps: 20, max_steps: 6000}
    warmup_steps: 0

reinforcement: {steps: 36}   # more would cost so small a model its variety

evaluation:            # the sampling of unified-base.yaml
  sampling: {guidance: 2, final_guidance: 4, edit_guidance: 2.5, image_guidance: null, temperature: 0.9, final_temperature: 0.5}
family_evaluation: {compare_with_start: true}   # a falling loss can hide images that got worse

fit:
  # Real subject pairs and clips are too hard for the base, and many of them teach it to ignore its input.
  mixture: {t2i: 0.63, subject: 0.05, video: 0.02}
  pixels: [128]
  rules:
    cpu:               # two cores take about 20 minutes for a few hundred records
      values:
        curation.t2i.captions.max_asked: 8
        curation.video.max_asked: 0   # SmolVLM's texts between frames are vague, and spoil the next frame
        stages.pretrain_small.readings.max_steps: 30
        stages.pretrain_large.readings.max_steps: 200
        reinforcement.steps: 10
        reinforcement.compare.samples: 16
        evaluation.samples_per_prompt: 1
    one_stage:         # Both stages would read the same packs. Setting any key of the first one keeps them apart.
      assumes: [stages.pretrain_small]
      values:
        stages.pretrain_small: null
        stages.pretrain_large.readings.mean: 4
        stages.pretrain_large.readings.max: {t2i: 12, understanding: 12}
        stages.pretrain_large.warmup_steps: 10
    one_short_stage:
      when: {device: cpu, cluster: false}
      assumes: [stages.pretrain_small]
      values: {stages.pretrain_large.readings.max_steps: 230}
    no_grpo:           # The 10 steps that a CPU has time for hardly help. Setting any key of the section adds them.
      when: {device: cpu, cluster: false}
      assumes: [reinforcement]
      values: {reinforcement: null, evaluation.stages: [pretrain_large]}
