"""Describe the catalogue columns of the family `video`, and advise on its rejections."""

from nextscale.jobs.curate.pictures.glossary import IMAGE_COLUMNS

_LOOKS = ("entropy", "sharpness", "contrast", "colourfulness", "border", "frame", "perceptual_hash")

_CLIPS = {
    **IMAGE_COLUMNS,
    **{name: f"{IMAGE_COLUMNS[name]} Measured on the middle frame." for name in _LOOKS},
    "bytes": "Size of the clip's video, in bytes.",
    "sha256": "Checksum of the clip's video; in an object store, its version.",
    "start": "Where the clip starts in its video, in seconds.",
    "end": "Where the clip ends in its video, in seconds.",
    "fps": "Frames per second; 0 if the file does not say.",
    "aesthetic": "Aesthetic score of the middle frame, from 0 to 10.",
    "rated": "Whether the source provides its own scores.",
    "looks_rank": "Aesthetic percentile among the remaining clips, from 0 (best) to 1; 0 if rated.",
    "clarity_rank": "Sharpness percentile among the remaining clips, from 0 (best) to 1; 0 if rated.",
    "crop": "Left, top, right and bottom of the area inside the black bars, in pixels; null without bars.",
    "class": "The recipe's class whose keywords match the caption; empty if there is none.",
    "intervals": "The motion measured in each interval of the clip.",
    "candidate_times": "Timestamps of the frames that a document could show, in seconds.",
    "frame_size": "Width and height of the uncropped frames, if the video has changed its shape.",
    "frame_comparisons": "Each such frame's relative sharpness, and its differences from the earlier frames.",
    "frame_measures": "The time and the image measures of each frame that a document could show.",
    "change": "Share of the frame that changes apart from camera motion, in the most active interval.",
    "speed": "Object speed relative to the camera in the most active interval, in diagonals per second.",
    "camera": "Speed of the camera motion in the most active interval, in diagonals per second.",
    "camera_kind": "The type of camera motion in the most active interval.",
    "magnitude": "Mean optical flow in the interval with the most flow, in diagonals per second.",
    "direction_variance": "Variance of the flow directions in the interval with the most flow, from 0 to 1.",
    "frames": "Timestamps of the frames chosen for the document, in seconds from the start of the video.",
}

COLUMNS = {"*": _CLIPS}


HINTS = {
    "video/selected frame": "Set {curation.video.crop_bars=true} for black bars, or "
    "{curation.video.frame_filters.max_frame=1}",
    "video/selected border": "Set {curation.video.crop_bars=true} for black bars, or "
    "{curation.video.frame_filters.max_border=1}",
    "video/selected solid": "Set {curation.video.frame_filters.min_entropy=0}",
    "video/selected blurred": "Set {curation.video.frame_filters.min_sharpness=0}",
    "video/selected smeared": "Set {curation.video.frame_filters.min_relative_sharpness=0}",
    "video/selected same_frames": "Set {curation.video.frame_filters.min_difference=0}",
    "video/selected aspect": "Raise {curation.video.frame_filters.max_aspect}",
    "robots": "The site's robots.txt forbids these videos: get them in another way, and set their folder in "
    "{source}",
    "unavailable": "The videos can no longer be fetched: download them, and set their folder in {source}",
}
