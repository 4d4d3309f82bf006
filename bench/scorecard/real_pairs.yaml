# Real image edits from public repositories, read by real_pairs.py. Each entry is one kind of edit.
#
# inputs        A glob in `repository`. The first `count` paths in sorted order are used.
# results       `regex` and `replacement` turn the input's path into the result's path.
#               For a side-by-side file, `halves` names the input's half first.
#               `key` names the field of the input's JSON record (see below) that holds the result's path.
# instructions  The file in which the instructions were published.
#               `key`: the file is a JSON list of records, and this field holds the instruction.
#               Images that are not the `input` of a record are skipped before counting.
#               `lines`: inclusive line ranges, counted from 1. The lines are assigned to the pairs in turn.
#               `remove`: a regex deleted from each line. It matches quoting or a clause for a caption.

# Rain100H, cropped
- kind: deraining
  repository: DenardYap/MSPFN-deraining
  commit: e3600e5126b3c7aacdf11383cda311fa9f06b116
  inputs: model/test/test_data/R100H/inputcrop/*.png
  results:
    regex: inputcrop
    replacement: cleancrop
  count: 60
  instructions:
    repository: AFeng-x/PixWizard
    commit: cb39454ca1fe72ca41505c9cd3d5c54b412ad48e
    path: prompts/derain.txt
    lines: [[1, 11]]

# I-HAZE, downscaled
- kind: dehazing
  repository: idoshaer/Image-Dehazing
  commit: ed40b6c4ecd00e492a190f45d1aacc30ad5eebf2
  inputs: hazy/*.jpg
  results:
    regex: hazy
    replacement: GT
  count: 30
  instructions:
    repository: AFeng-x/PixWizard
    commit: cb39454ca1fe72ca41505c9cd3d5c54b412ad48e
    path: prompts/dehaze.txt
    lines: [[1, 9]]

# LOL, training split
- kind: low_light
  repository: meh2005/Low-Light-Image-Enhancement-using-RetinexNet
  commit: 6206c92fbd0130c3d56f653f7f012549a56a4c55
  inputs: dataset/train/low/*[05].png
  results:
    regex: /low/
    replacement: /normal/
  count: 60
  instructions:
    repository: AFeng-x/PixWizard
    commit: cb39454ca1fe72ca41505c9cd3d5c54b412ad48e
    path: prompts/lowlight_enhance.txt
    lines: [[1, 8]]

# CBSD68, Gaussian noise with sigma 25
- kind: denoising
  repository: clausmichele/CBSD68-dataset
  commit: 51a07a95884ac7c8bdd5d1614f9da781adc3c4a0
  inputs: CBSD68/noisy25/*.png
  results:
    regex: noisy25
    replacement: original_png
  count: 60
  instructions:
    repository: AFeng-x/PixWizard
    commit: cb39454ca1fe72ca41505c9cd3d5c54b412ad48e
    path: prompts/denoise.txt
    lines: [[1, 10]]

# FUnIE-GAN test samples
- kind: underwater
  repository: xahidbuffon/FUnIE-GAN
  commit: 8f934c834c94e007b00866186b9ee624dc2b7b69
  inputs: data/test/A/*.jpg
  results:
    regex: /A/
    replacement: /GTr_A/
  count: 23
  instructions:
    repository: AFeng-x/PixWizard
    commit: cb39454ca1fe72ca41505c9cd3d5c54b412ad48e
    path: prompts/restoration_nature_color.txt
    lines: [[1, 10]]

# RoadScene
- kind: infrared_to_visible
  repository: hanna-xu/RoadScene
  commit: ab71420f8fc96396eeb97eecf3694909b3feb656
  inputs: cropinfrared/*.jpg
  results:
    regex: cropinfrared
    replacement: crop_LR_visible
  count: 50
  instructions:
    repository: casiatao/IF-Bench
    commit: fc784fcabca35cee7fd655b8252b37beddfd82de
    path: edit_ft/DiffSynth-Studio/diffsynth/trainers/edit_prompts.py
    lines: [[3, 5]]
    remove: '^\s*''\d'': "|",\s*$'

# CUHK face sketches
- kind: photo_to_sketch
  repository: chaofengc/Face-Sketch
  commit: 00dd8a1f313f95cbdd3b4ffd8b2b9b801dff601d
  inputs: Data/CUHK_student_test/photos/*.png
  results:
    regex: photos
    replacement: sketches
  count: 50
  instructions:
    repository: AFeng-x/PixWizard
    commit: cb39454ca1fe72ca41505c9cd3d5c54b412ad48e
    path: prompts/annotation_sketch.txt
    lines: [[1, 8]]

# CUHK face sketches
- kind: sketch_to_photo
  repository: chaofengc/Face-Sketch
  commit: 00dd8a1f313f95cbdd3b4ffd8b2b9b801dff601d
  inputs: Data/CUHK_student_train/sketches/*.png
  results:
    regex: sketches
    replacement: photos
  count: 50
  instructions:
    repository: AFeng-x/PixWizard
    commit: cb39454ca1fe72ca41505c9cd3d5c54b412ad48e
    path: prompts/generation_sketch.txt
    lines: [[2, 4], [6, 6]]
    remove: '(, inspired by .*|, following .*| and is guided by .*)?: \{caption\}'

# CMP facades
- kind: photo_to_labels
  repository: AlejandroDopico2/GAN-Facades
  commit: b352d5971676fa829af5a24efc1d5852691d88a0
  inputs: facades/image_0*.jpg
  results:
    halves: left-right
  count: 50
  instructions:
    repository: AFeng-x/PixWizard
    commit: cb39454ca1fe72ca41505c9cd3d5c54b412ad48e
    path: prompts/annotation_sementic_seg.txt
    lines: [[1, 8]]

# CMP facades
- kind: labels_to_photo
  repository: AlejandroDopico2/GAN-Facades
  commit: b352d5971676fa829af5a24efc1d5852691d88a0
  inputs: facades/image_1*.jpg
  results:
    halves: right-left
  count: 50
  instructions:
    repository: AFeng-x/PixWizard
    commit: cb39454ca1fe72ca41505c9cd3d5c54b412ad48e
    path: prompts/generation_sementic_seg.txt
    lines: [[1, 1], [4, 5], [8, 8]]
    remove: '(, inspired by .*|, following .*| and is guided by .*)?: \{caption\}'

# MagicBrush, as included in AURORA-Bench. First turns are left out because their two images differ in size.
- kind: local_edit
  repository: McGill-NLP/AURORA
  commit: aa5778fd2df3bd086a7046b8b331eb2c8a8f45b1
  inputs: data/magicbrush/images/*/*-output?.png
  results:
    key: output
  count: 26
  instructions:
    repository: McGill-NLP/AURORA
    commit: aa5778fd2df3bd086a7046b8b331eb2c8a8f45b1
    path: test.json
    key: instruction

# Kubric renders, as included in AURORA-Bench
- kind: rendered_object_edit
  repository: McGill-NLP/AURORA
  commit: aa5778fd2df3bd086a7046b8b331eb2c8a8f45b1
  inputs: data/kubric/images/*/*/*.jpg
  results:
    key: output
  count: 50
  instructions:
    repository: McGill-NLP/AURORA
    commit: aa5778fd2df3bd086a7046b8b331eb2c8a8f45b1
    path: test.json
    key: instruction

# Action Genome video frames, as included in AURORA-Bench
- kind: human_action
  repository: McGill-NLP/AURORA
  commit: aa5778fd2df3bd086a7046b8b331eb2c8a8f45b1
  inputs: data/ag/images/*_left.png
  results:
    key: output
  count: 50
  instructions:
    repository: McGill-NLP/AURORA
    commit: aa5778fd2df3bd086a7046b8b331eb2c8a8f45b1
    path: test.json
    key: instruction
