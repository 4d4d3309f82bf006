# yaml-language-server: $schema=recipe.schema.json
# The paper's training: Qwen2.5-VL-7B learns to understand and generate images, in the six stages of Table 2.
# A short side branch teaches it to reason before it generates (6.4).
#
#     nextscale plan --recipe paper-7b                             # estimates time, memory and cost
#     nextscale run --recipe paper-7b --select packs/alignment     # runs up to the packs of the first stage
#
# It is meant for a cluster (`ray_address`) with data in a bucket. Copy this file, and fill in your own
# addresses. The learning rates and the numbers of tokens and documents come from Table 2. Where the paper leaves
# a setting open, or we depart from it, our choice is marked with `ours`; docs/reference/paper-notes.md#data has the reasons.
# Numbers such as (6.4) are sections of the paper.

format: 3
name: paper-7b
seed: 0
launcher: ray_jobs
ray_address: http://127.0.0.1:8265
device: cuda

# Published datasets, mostly named by the paper, in the formats in which their authors distribute them (5.1 to 5.5).
sources:
  t2i:
    kind: mix
    parts:
      megalith:
        kind: megalith
        uri: s3://data/megalith-10m
        fetch: &fetch {respect_robots: true}   # add `blocked_domains: FILE` if you have such a list
      common_catalog: {kind: common_catalog, uri: s3://data/commoncatalog-cc-by}
      relaion: {kind: relaion, uri: s3://data/relaion, fetch: *fetch}   # ours, for the unnamed open datasets and the in-house gallery
  understanding: {kind: llava_onevision, uri: s3://data/llava-onevision}   # ours: 5.1 names no dataset
  edit:
    kind: mix
    parts:
      uniworld: {kind: uniworld, uri: s3://data/uniworld-v1}
      realedit: {kind: realedit, uri: s3://data/realedit}   # download its images first: see docs/reference/families.md#edits
      sharegpt4o: {kind: sharegpt4o, uri: s3://data/sharegpt-4o-image}
  subject: {kind: omnicorpus, uri: s3://data/omnicorpus-cc, fetch: *fetch}   # ours: 5.3.2 names no dataset
  web: {kind: omnicorpus_cc, uri: s3://data/omnicorpus-cc, fetch: *fetch}
  video:
    kind: mix
    parts:
      koala: {kind: koala, uri: s3://data/koala-36m}
      omnicorpus_yt: {kind: omnicorpus_yt, uri: s3://data/omnicorpus-yt}
  text:
    kind: mix
    parts:
      nemotron_cc: {kind: nemotron_cc, uri: s3://data/nemotron-cc}
      megamath: {kind: megamath, uri: s3://data/megamath}
      chat: {kind: messages, uri: s3://data/chats}   # for SFT; the paper names no source of its dialogues

# Expected sizes of the sources. `nextscale plan` uses them instead of listing a source's files. The counts are
# chosen so that curation leaves about as many documents as Table 2 has. The sizes of the records are ours.
expected:
  t2i: {count: 2e9, kilobytes: 100, megapixels: 0.5, text_tokens: 150}
  understanding: {count: 4e6}
  edit: {count: 20e6, kilobytes: 400, megapixels: 2}
  subject: {count: 1e7}
  video: {count: 5e8, kilobytes: 200, megapixels: 30}    # counts clips; the kilobytes cover only the frames that are kept
  web: {count: 2e8, kilobytes: 300, megapixels: 1.5, text_tokens: 600}   # counts pages
  text: {count: 8e8, kilobytes: 4, megapixels: 0, text_tokens: 900}

curation:
  redact: {}                          # ours: phone numbers are removed from all texts, as well as e-mail addresses
  understanding:                      # ours: the default fractions of rewritten captions and knowledge questions, and OCR
    scores: &safety                   # ours: docs/reference/safety.md
      unsafe: {target: "builtin:unsafe", gpus: 0.25}
      watermark: {target: "builtin:watermark", gpus: 0.25}
      # blocked: {target: "builtin:hashes", options: {path: FILE}}
      # contaminated: {target: "builtin:benchmarks"}   # with `benchmarks`, also for text: docs/reference/safety.md#decontamination
      # foreign: {target: "builtin:language", options: {allow: [en, zh]}}
  edit:                               # 5.3.1; ours: tasks come from keywords, and have equal weights
    scores: *safety
    judge: vlm                        # ours: its verdicts also replace the manual search for subsets with over 5% bad edits
    synthetic: {per_picture: 0.002}   # ours: about 4M edits, made by image filters and compositing
  subject:                            # 5.3.2: the VLM confirms each pair
    scores: *safety
    min_similarity: auto              # ours: SigLIP 2 proposes the pairs. The thresholds were measured for SigLIP only
    max_similarity: auto
  video:                              # 5.4; the limits on Koala's scores are the defaults
    filters: {max_looks_rank: 0.3, max_clarity_rank: 0.5}   # ours, for clips without those scores
    classes:                          # half of these clips are kept
      person: {words: [person, people, man, men, woman, women, boy, boys, girl, girls, child, children]}
      television news broadcast: {words: [news, newscast, newsroom, newsreader, anchorman, anchorwoman, news anchor]}
    crop_bars: false
    scores: *safety                   # ours: long clips are split, not discarded; captions decide the classes, not SigLIP
    flow: {kind: raft, model: large}  # the size is ours
    motion: {mode: paper}             # the thresholds are ours
  web:                                # 5.4 names no filters for web pages, so all are ours
    scores: *safety
    images: {min_side: 256}
    filters: {min_characters: 200, min_words: 50, min_alphabetic: 0.8}   # Gopher's, for a web crawl
  t2i:
    filters: {min_side: 256}          # ours, like the other heuristic filters and the aesthetic model
    scores:
      <<: *safety
      unlicensed: {target: "builtin:licence"}   # rejects nothing; records each licence, so that a stage can select by it
    altered_copies: within_drops      # ours: also rejects mirrored, cropped and framed copies
    similar_across_drops: true        # ours: searches all drops for duplicates, by hash and by embedding
    embedding: {encoder: {kind: open_clip}, aesthetic: {kind: laion, weights: ./sac+logos+ava1-l14-linearMSE.pth}}
    selection: {min_aesthetic: 5, min_similarity: auto}   # ours
    topics:                           # zero-shot (5.2), on two levels (Figure 14); the taxonomy is ours
      by: picture
      prompt: "an image of {}"
      taxonomy:
        people:
          portraits: [a face, a man, a woman, a child]
          groups: [a crowd, a family, a wedding, a meeting]
          sports: [an athlete, a ball game, a race]
          fashion: [a fashion model, an outfit]
        animals:
          pets: [a cat, a dog]
          mammals: [a wild mammal, a horse, farm animals]
          birds: [a bird]
          other animals: [a fish, an insect, a reptile]
        plants:
          flowers: [a flower, a bouquet]
          foliage: [a tree, leaves, a potted plant]
        landscapes:
          land: [mountains, a forest, a field, a desert]
          water: [the sea, a beach, a lake, a river]
          sky: [clouds, a sunset, the night sky]
        places:
          buildings: [a building, a bridge, a monument]
          streets: [a street, a city skyline]
          interiors: [a room, a kitchen, an office]
        food and drinks:
          dishes: [a meal, a dessert, bread]
          produce: [fruit, vegetables]
          drinks: [a drink, a cup of coffee]
        objects:
          vehicles: [a car, a train, an airplane, a boat, a bicycle]
          products: [an electronic device, a tool, a toy, a piece of furniture, a shoe]
        art and design:
          artworks: [a painting, a drawing, a sculpture]
          illustrations: [a cartoon, an anime character, a 3D rendering]
          graphics: [a logo, a poster, a pattern]
          documents: [a page of text, a chart, a screenshot, a map]
    balance: {max_share: 0.3}         # ours: for all sources, not only the imbalanced ones
    captions: {by: vlm}               # all images are captioned by a model
  text: {}                            # ours: the default quality filters and deduplication
  thinking: {share: 0.0005}           # about 1M triplets of instruction, reasoning and image (6.4)

vlm: {kind: openai, base_url: "http://127.0.0.1:8000/v1", model: Qwen/Qwen2.5-VL-7B-Instruct}   # ours, with all prompts

levels:
  "256": {schedule: table14, scales: 12}
  "512": {schedule: table14, scales: 16, max_frames: 5}
  "1024": {schedule: table14, scales: 18, max_frames: 3}

tokenizer:
  preset: nextflow
  drops: [t2i-0000, t2i-0001, t2i-0002, t2i-0003]   # each worker lists all their images, so name only a few drops of every part
  level: ["256", "512", "1024"]
  batch_size: 256
  workers: 8                          # micro-batches are as large as the GPUs allow
  ema: 0.9999
  face_oversampling: 3                # ours
  semantic: {pretrained: google/siglip2-so400m-patch16-naflex}
  pixel: {steps: 500_000, adversarial_start: 20_000}     # the numbers of steps are ours
  joint: {steps: 200_000, adversarial_start: 0}
  decoder: {steps: 200_000, adversarial_start: 0}

tokens:
  device: cuda
  only_used: true                     # the stages at 1024 need 20 million of the images, not all
  self_correction: {probability: 1.0, share: 0.6, top_k: 50}

model:
  pretrained: Qwen/Qwen2.5-VL-7B-Instruct

# Each `mixture` gives fractions of the tokens. They are Table 2's numbers of documents (in the comments on the
# right, in millions), multiplied by the typical length of such a document. The table's interleaved documents are
# videos and web pages (5.4), which we mix equally. Its editing column covers edits and subject pairs (5.3), which
# we mix three to one.
# The paper trains each stage for one epoch on a selection of the data. An epoch here would cover all the data
# that the mixture allows, so `tokens` sets the length of a stage instead.
stages:
  alignment:
    level: "256"
    trainable: new
    mixture: {t2i: 0.5, understanding: 0.5}                                          # 5, 5
    tokens: 0.01e12
    learning_rate: 1e-3
    packs_per_step: 1024
    workers: 1024                      # frozen layers also store activations, so on 80 GB GPUs `run` turns on gradient checkpointing
    packing: &packing {max_tokens: 32_768, held_out: 0.001}
  pretrain_256:
    level: "256"
    mixture: {text: 0.171, t2i: 0.584, understanding: 0.161, video: 0.042, web: 0.042}   # 662, 1891, 520, 147
    select:
      text: &prose {sources: [nemotron_cc, megamath]}
    tokens: 3.4e12
    learning_rate: 1e-4
    packs_per_step: 1024
    workers: 1024
    gradient_checkpointing: true
    checkpoint_every: 1000
    packing: *packing
  pretrain_512:
    level: "512"
    mixture: {text: 0.161, t2i: 0.735, edit: 0.063, subject: 0.021, video: 0.0105, web: 0.0105}   # 700, 345, 15 + 5, 5
    select: {text: *prose}
    tokens: 1.8e12
    learning_rate: 1e-4
    scale_reweight: 0.9                # eq. 2; used from this level on
    packs_per_step: 1024
    workers: 1024
    gradient_checkpointing: true
    checkpoint_every: 1000
    packing: *packing
  pretrain_1024:
    level: "1024"
    mixture: {text: 0.234, t2i: 0.512, edit: 0.152, subject: 0.051, video: 0.0255, web: 0.0255}   # 47, 10, 1.5 + 0.5, 0.5
    select: {text: *prose}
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
    mixture: {text: 0.336, t2i: 0.461, edit: 0.152, subject: 0.051}                  # 47, 9, 1.5 + 0.5
    select:
      text: *prose
      t2i: {min_aesthetic: 6}          # the images with the best aesthetic scores; ours: the threshold, and no synthetic images (5.2)
    tokens: 0.2e12
    learning_rate: 5e-5
    scale_reweight: 0.9
    packs_per_step: 1024
    workers: 1024
    gradient_checkpointing: true
    checkpoint_every: 500
    packing: *packing
  reasoning:                           # the study of 6.4, on "an intermediate checkpoint"; all settings are ours
    level: "1024"
    dialogue: true
    mixture: {thinking: 1}                                                           # 1
    tokens: 0.01e12
    learning_rate: 1e-5
    scale_reweight: 0.9
    packs_per_step: 256
    workers: 256
    gradient_checkpointing: true
    packing: *packing
  sft:
    start_from: continued              # as in Table 2; remove this line to start from the stage `reasoning`
    level: "1024"
    dialogue: true                     # uses the text tokenizer's chat markers; only answers count in the loss
    mixture: {text: 0.387, t2i: 0.512, edit: 0.076, subject: 0.026}                  # 5, 1, 0.075 + 0.025
    select:
      text: {sources: [chat]}
    tokens: 0.02e12
    learning_rate: 1e-5
    scale_reweight: 0.9
    packs_per_step: 256                # ours: 0.02T tokens are 2,400 steps of this size
    workers: 256
    gradient_checkpointing: true
    packing: *packing

reinforcement:                         # 3.2.5 gives the number of scales (m = 8) and the weights of eq. 2; everything else is ours
  level: "1024"
  scales: 8
  scale_reweight: 0.9
  prompts: {path: ./rl-prompts.jsonl}  # prompts with GenEval's clauses, which list the objects that an image must show
  rewards:
    objects: {kind: http, url: "http://geneval:9000"}   # large reward models run on GPUs of their own
    taste: {kind: http, url: "http://pickscore:9000", weight: 0}   # measured, but not trained on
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
  stages: [pretrain_256, pretrain_512, pretrain_1024, continued, reasoning, sft, rl]
  prompts: [a red panda in the snow, a street in Lisbon at dusk, a glass of lemonade on a wooden table]

# The paper reports its results without the diffusion decoder of 3.3. To add one, see docs/reference/tokenizer.md#the-diffusion-decoder.
# The benchmarks of section 6 need clones of their repositories, and judge models. To add them, see
# docs/reference/benchmarks.md.
