# yaml-language-server: $schema=recipe.schema.json
# The whole pipeline on your own data: curation, captions, tokens, packs, two training stages and GRPO.
#
#     nextscale run --recipe unified --set sources.t2i.uri=data/photos --set sources.edit.uri=data/edits \
#         --set sources.subject.uri=data/subjects --set sources.video.uri=data/videos
#
# Any subset of these sources will do, and so will `sources.understanding`, `sources.text` and `sources.web`. See
# docs/guide/unified.md.
#
# This file only chooses one of two recipes, and the run says which and why. Their files state what runs.

format: 3
name: unified

fit:
  choose:
    base: unified-continue     # continues the shipped model `unified-base`
    scratch: unified-scratch   # trains a new model; --set model.pretrained=null asks for it
    scratch_from: 10000        # records. One machine without a GPU uses far fewer, so it always continues the base
    assumes: [                 # the base model decides these keys, so changing one trains from scratch
      model.pretrained, model.preset, model.sizes, model.input_features, model.text_tokenizer,
      levels.small.schedule, levels.small.scales, levels.small.cell,
      levels.large.schedule, levels.large.scales, levels.large.cell,
      tokenizer.pretrained, tokenizer.autoencoder, tokenizer.sizes.codebook_size, tokenizer.level, tokenizer.drops,
      stages.pretrain_small.start_from,
    ]
