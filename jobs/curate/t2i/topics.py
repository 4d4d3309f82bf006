"""The stage t2i/topics: assign a topic to every image, from its caption or from its content.

With `by: caption`, a topic matches if one of its keywords or phrases occurs in the caption as whole words,
ignoring case. The first matching topic of the recipe wins. Without a match, the topic is `other`. An
image's class stands in for a missing caption, and is the topic itself if there is no taxonomy.

With `by: picture`, the keywords are embedded and compared with the images' stored embeddings (see
`jobs.curate.t2i.zero_shot`), and no image is opened. A taxonomy with two levels adds the column `subtopic`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any

import pyarrow as pa

from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.manifest import Manifest
from nextscale.infra.reporter import Reporter
from nextscale.infra.words import fold, whole_words
from nextscale.jobs.curate.catalogue import kept_rows, read_catalogue, set_column
from nextscale.jobs.curate.classes import read_classes
from nextscale.jobs.curate.pictures.settings import Topics
from nextscale.jobs.curate.stages import publish_decided
from nextscale.jobs.curate.t2i.settings import TopicSettings
from nextscale.jobs.ingest.sources.classes import describe_class


def run(spec: JobSpec[TopicSettings], report: Reporter) -> Manifest:
    """Assign a topic to every kept image of the drop. This stage rejects nothing."""
    kept = next(key for key in ("t2i/typical", "t2i/selected", "t2i/filtered") if key in spec.inputs)
    folder = only_input(spec, kept)
    catalogue = kept_rows(read_catalogue(folder))
    by_picture = spec.settings.topics.by == "picture"
    if by_picture:
        # Imported late, because it loads torch.
        from nextscale.jobs.curate.t2i.zero_shot import classify_pictures

        verdicts = classify_pictures(spec, catalogue["source"].to_pylist())
        subtopics = [verdict.subtopic for verdict in verdicts]
        catalogue = set_column(catalogue, "topic", [verdict.topic for verdict in verdicts], pa.string())
        probabilities = [verdict.probability for verdict in verdicts]
        catalogue = set_column(catalogue, "topic_probability", probabilities, pa.float64())
    else:
        found = classify_by_text(catalogue, read_classes(folder), spec.settings.topics)
        subtopics = [subtopic for _, subtopic in found]
        catalogue = set_column(catalogue, "topic", [topic for topic, _ in found], pa.string())
    if spec.settings.topics._has_subtopics:
        catalogue = set_column(catalogue, "subtopic", subtopics, pa.string())
    topics = dict(sorted(Counter(catalogue["topic"].to_pylist()).items()))
    figures = {"topics": topics} | count_subtopics(catalogue)
    noun = "images" if by_picture else "captions"
    return publish_decided(spec, report, catalogue, folder, figures, noun)


def classify_by_text(
    catalogue: pa.Table, classes: Mapping[str, str], topics: Topics
) -> list[tuple[str, str | None]]:
    """Return each image's topic and subtopic, from its caption or else from its class."""
    names = [describe_class(classes[source]) for source in catalogue["source"].to_pylist()]
    if not topics.taxonomy:
        return [(name or topics.other, None) for name in names]
    classify = TopicClassifier(topics)
    return [
        classify.leaf(one or name) for one, name in zip(catalogue["caption"].to_pylist(), names, strict=True)
    ]


def count_subtopics(rows: pa.Table) -> dict[str, Any]:
    """Return the counts of the topics' subtopics under the key `subtopics`, or nothing if there are none."""
    if "subtopic" not in rows.column_names or not len(rows):
        return {}
    leaves = zip(rows["topic"].to_pylist(), rows["subtopic"].fill_null("").to_pylist(), strict=True)
    groups: dict[str, dict[str, int]] = {}
    for (topic, subtopic), count in sorted(Counter(leaves).items()):
        groups.setdefault(topic, {})[subtopic] = count
    return {"subtopics": groups}


class TopicClassifier:
    """A classifier that assigns a caption to the first topic of a taxonomy with a keyword in the caption."""

    def __init__(self, topics: Topics) -> None:
        self._other = topics.other
        self._patterns = [(leaf, whole_words(words)) for leaf, words in topics._leaves.items() if words]

    def __call__(self, caption: str | None) -> str:
        """Return the topic of a caption."""
        return self.leaf(caption)[0]

    def leaf(self, caption: str | None) -> tuple[str, str | None]:
        """Return a caption's topic and subtopic. The subtopic is None if the topic has no subtopics."""
        text = fold(caption or "")
        return next((leaf for leaf, pattern in self._patterns if pattern.search(text)), (self._other, None))
