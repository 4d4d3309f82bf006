"""Describe the catalogue columns of the family `t2i`, and advise on its rejections."""

from nextscale.jobs.curate.pictures.glossary import IMAGE_COLUMNS

_T2I = IMAGE_COLUMNS | {
    "similarity": "For a semantic duplicate: cosine similarity to the image that was kept.",
    "topic": "The topic assigned to the image.",
    "subtopic": "The subtopic within it; null if the topic has none.",
    "topic_probability": "The encoder's probability for this topic, from 0 to 1.",
    "text": "The document's caption: the source's or a model's.",
}

_MAIN_SUBJECT = {
    "crop_left": "Left edge of the square around the main subject, in pixels; null if the image stays whole.",
    "crop_top": "Top edge of that square, in pixels.",
    "crop_side": "Side of that square, in pixels.",
    "subject_prominence": "How clearly one subject stands out: near 0 for a scene, above 0.5 for a close-up.",
    "subject_typicality": "Mean cosine similarity of the image's embedding to its neighbours in its folder.",
}

COLUMNS = {"*": _T2I | _MAIN_SUBJECT}


HINTS = {
    "t2i/balanced over_quota": "Give these topics a weight, or set {curation.t2i.balance.target=even}",
    "atypical": "Raise curation.t2i.main_subject.max_images",
}
