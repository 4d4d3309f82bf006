"""Assign topics by zero-shot classification: each image gets the topic nearest to its stored embedding.

Only the topics' keywords are embedded here, with the text tower alone and on a CPU. Each image is classified
on its own, so its topic is a pure function of its embedding, the encoder and the topics.

Shapes: N images, K leaves of the taxonomy, W keywords of a leaf, D width of an embedding.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

import torch
from torch import Tensor
from torch.nn import functional

from nextscale.infra.job import JobSpec, only_input
from nextscale.jobs.common.media.tensors import computing_on
from nextscale.jobs.common.runtime.batch_runner import Runner, require_finite
from nextscale.jobs.curate.pictures.embedders import Embedder, open_embedder
from nextscale.jobs.curate.pictures.embeddings import read_embeddings
from nextscale.jobs.curate.pictures.settings import Topics
from nextscale.jobs.curate.t2i.settings import TopicSettings
from nextscale.model.exports.errors import blame_setting


@dataclass(frozen=True)
class Verdict:
    """The result of classifying an image: its topic and subtopic, and the probability of the best topic."""

    topic: str
    probability: float | None
    """The best topic's probability, even if `other` replaced that topic. None if there are no topics."""
    subtopic: str | None = None


class PictureClassifier:
    """A zero-shot classifier that assigns topics to image embeddings (CLIP, arXiv 2103.00020, section 3.1).

    The classes are the leaves of the taxonomy. A topic's probability is the sum over its subtopics.
    """

    def __init__(self, embedder: Embedder, topics: Topics) -> None:
        self._topics = topics
        words = {leaf: words for leaf, words in topics._leaves.items() if words}
        self._names = list(words)
        places_D = [_embed_topic(embedder, topics.prompt, words[name]) for name in self._names]
        self._topics_KD = torch.stack(places_D).double() if places_D else torch.empty(0, 0)
        require_finite(self._topics_KD, "curation.t2i.embedding")
        self._scale = embedder.scale if places_D else 1.0

    def __call__(self, embedding_D: Tensor) -> Verdict:
        """Return the most probable topic for an image's embedding, or `other` if it is too improbable."""
        if not self._names:
            return Verdict(self._topics.other, None)
        cosines_K = self._topics_KD @ embedding_D.double()
        probabilities_K = (self._scale * cosines_K).softmax(dim=0)
        found: dict[str, dict[str | None, float]] = defaultdict(dict)
        for (topic, subtopic), probability in zip(self._names, probabilities_K.tolist(), strict=True):
            found[topic][subtopic] = probability
        best = max(found, key=lambda topic: sum(found[topic].values()))
        probability = sum(found[best].values())
        if probability < self._topics.min_probability:
            return Verdict(self._topics.other, probability)
        return Verdict(best, probability, max(found[best], key=found[best].__getitem__))


def classify_pictures(spec: JobSpec[TopicSettings], sources: Sequence[str]) -> list[Verdict]:
    """Assign topics to the named images of the drop, by zero-shot classification of their stored embeddings.

    Raises:
        UserError: there is no text encoder for the keywords.
    """
    settings, trained = spec.settings, spec.inputs.get("tokenizer/semantic", [])
    assert settings.embedding is not None
    vectors_ND = read_embeddings(only_input(spec, "t2i/embedded"), sources)
    with computing_on(threads=1):
        embedder = open_embedder(
            settings.embedding, settings.pretrained, trained, Runner("cpu", spec.inference), "text"
        )
        with blame_setting(
            "curation.t2i.topics.by", "Use SigLIP or CLIP with its tokenizer, or set it to caption"
        ):
            classify = PictureClassifier(embedder, settings.topics)
        return [classify(torch.from_numpy(vector_D)) for vector_D in vectors_ND]


def _embed_topic(embedder: Embedder, prompt: str, words: Sequence[str]) -> Tensor:
    """Return a topic's unit-length embedding [D]: the mean over its keywords, each put into the prompt."""
    texts_WD = embedder.texts([prompt.replace("{}", word) for word in words])
    return functional.normalize(texts_WD.mean(dim=0), dim=0)
