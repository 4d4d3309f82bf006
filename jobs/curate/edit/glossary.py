"""Describe the catalogue columns of the family `edit`, and advise on its rejections."""

from nextscale.jobs.curate.pictures.glossary import IMAGE_COLUMNS

_SYNTHETIC = {
    "maker": "What was edited: a generated scene, a cutout, or the whole image.",
    "parents": "The ids of the documents that it was derived from.",
    "width": IMAGE_COLUMNS["width"],
    "height": IMAGE_COLUMNS["height"],
}

_EDITS = {
    "instruction": "The editing instruction.",
    "source_task": "The kind of edit, as the source names it.",
    "bytes": "Total size of its images, in bytes.",
    "picture_bytes": "Size of each image in bytes; the result is last.",
    "sha256": "Checksum of each image.",
    "format": "File format of each image.",
    "width": "Width of each image, in pixels.",
    "height": "Height of each image, in pixels.",
    "compared": "Which input image is compared with the result, counted from 0.",
    "changed": "Share of the pixels that differ visibly.",
    "left": "Left edge of the box around the change, as a share of the width.",
    "top": "Top edge of the box around the change, as a share of the height.",
    "right": "Right edge of the box around the change, as a share of the width.",
    "bottom": "Bottom edge of the box around the change, as a share of the height.",
    "ssim": "Structural similarity outside the change; 1 if nothing differs there.",
    "psnr": "Peak signal-to-noise ratio outside the change, in decibels.",
    "hash_distance": "Hamming distance between the perceptual hashes before and after, from 0 to 64.",
    "frame_shift": "Longest distance that a corner of the image moved, in diagonals; 0 if nothing moved.",
    "content_change": "Share of the aligned pixels that differ visibly, and by more than noise.",
    "tone_change": "Gentle change of the local mean colour after alignment, in levels of 255.",
    "detail_ratio": "Fine detail of the result, divided by that of the input; below 1 after blurring.",
    "edge_agreement": "Correlation of the directions of edges; about 0 if the result is another image.",
    "peers": "Number of the drop's edits with this instruction, if keywords have guessed the task.",
    "peer_content_change": "Median `content_change` of the edits with this instruction.",
    "peer_edge_agreement": "Median `edge_agreement` of the edits with this instruction.",
    "task": "The kind of edit.",
    "task_by": "What assigned the task: the source, the ground truth, keywords, a model, or a correction.",
    "follows": "Whether the result follows the instruction.",
    "score": "The judge's score, from 0 to 10.",
    "verdict": "The judge's explanation.",
    "judge": "What judged the edit: the ground truth, pixel statistics, or a model.",
    "made_by": "The asset that the edit comes from.",
}

COLUMNS = {"synthetic": _SYNTHETIC, "*": _EDITS}

_TASKS_HINT = "Give a weight in curation.edit.target to a task that these images allow, such as lighting"

HINTS = {
    "bad_edit": "Check that images and instructions belong together: {inspect}. The limits are "
    "{curation.edit.min_score} and {curation.edit.max_changed}",
    "bad_subset": "Set {curation.edit.max_bad=1}",
    "edit/mixed over_quota": "Give these tasks a weight in curation.edit.target; unknown tasks are `other`",
    "edit/synthetic None": "Set {curation.edit.synthetic.per_picture=1} or more. " + _TASKS_HINT,
    "object_too_small": "Set {curation.edit.synthetic.min_object=1}",
    "edit/synthetic": _TASKS_HINT,
}
