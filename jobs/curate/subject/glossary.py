"""Describe the catalogue columns of the family `subject`, and advise on its rejections."""

from nextscale.jobs.curate.glossary import MODEL_HINT
from nextscale.jobs.curate.pictures.glossary import IMAGE_COLUMNS

_SUBJECTS = IMAGE_COLUMNS | {
    "reference": "Name of the reference image, which shows the subject.",
    "target": "Name of the target image, which the model learns to generate.",
    "similarity": "Cosine similarity between the embeddings of the two images.",
    "adjusted_similarity": "The similarity, raised if the pair stands out or the source states its subject.",
    "in_large_group": "Whether the image's group is larger than max_group, so only neighbours are paired.",
    "subject": "What both images show.",
    "subject_type": "The kind of subject.",
    "instruction": "The prompt for generating the target from the reference.",
}

COLUMNS = {"*": _SUBJECTS}


HINTS = {
    "alone": "Put images of one subject into one folder; each needs at least two that pass the filters",
    "indistinct": "If each folder shows one individual, set {source}.one_subject_per_folder=true. To pair "
    "images of one category, raise {curation.subject.max_group} to the size of the folder",
    "no_group": "Use a source whose images come in groups, such as folders",
    "subject/confirmed": "Name the subject in both captions with a word of curation.subject.words. Or let a "
    "model check: " + MODEL_HINT.replace("Set", "set"),
    "no_shared_subject": "Put images of the same person, animal or thing into one folder",
}
