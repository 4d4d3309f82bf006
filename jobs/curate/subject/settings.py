"""The recipe section `curation.subject` (paper 5.3.2), and the settings of each of its stages."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Field

from nextscale.infra.config.section import Section
from nextscale.jobs.common.vlm.settings import VlmSettings
from nextscale.jobs.curate.faces.settings import Blurring
from nextscale.jobs.curate.pictures.settings import (
    AnyEmbedder,
    Duplicates,
    Embedding,
    Filters,
    TransformersEmbedder,
)
from nextscale.jobs.curate.redaction.settings import Redacting
from nextscale.jobs.curate.scores.settings import Bounds, Scores, scores_of
from nextscale.jobs.curate.texts.settings import CheckingTexts
from nextscale.jobs.ingest.sources.settings import Source

SubjectType = Literal["human", "animal", "object", "abstract", "style"]
"""The types of subject that two images may share (paper 5.3.2)."""

_WORDS: dict[SubjectType, str] = {
    "human": (
        "person people man men woman women boy girl child children lady gentleman bride groom actor "
        "actress singer dancer player athlete soldier doctor nurse teacher chef king queen astronaut"
    ),
    "animal": (
        "animal bear bird butterfly camel cat chicken cow crab deer dinosaur dog dolphin duck eagle elephant "
        "fish fox frog giraffe goat goose gorilla hamster hippopotamus horse insect kangaroo kitten koala "
        "leopard lion lizard monkey mouse owl panda parrot penguin pig puppy rabbit rhinoceros seal shark "
        "sheep snake spider squirrel tiger turtle whale wolf zebra"
    ),
    "object": (
        "airplane apple backpack bag ball balloon banana bed bench bicycle bike boat book bottle bowl box "
        "bridge bus cake camera candle cap car chair clock coat coin computer cup dish door dress flower "
        "fork glass glasses guitar hat helicopter house jacket jar kettle key knife lamp locomotive "
        "motorcycle mug pencil phone piano pizza plane plant plate pumpkin racket rocket scooter ship shirt "
        "shoe shovel skateboard sneaker spoon strawberry table teapot tomato tractor train tree truck "
        "umbrella van vase violin watch wheel "
        "circle cross square star triangle"
    ),
    "abstract": "chart crest diagram emblem flag icon logo map monogram pattern pictogram texture",
    "style": "cartoon collage cubism engraving manga mosaic silhouette sketch watercolor watercolour",
}
"""The default English keywords for each subject type, used to match captions when there is no VLM."""

WORDS: dict[SubjectType, list[str]] = {kind: words.split() for kind, words in _WORDS.items()}

_Cosine = Annotated[float, Field(ge=-1, le=1)] | Literal["auto"]


class SubjectCuration(Section):
    """Curation of image pairs that show the same subject, for subject-driven generation."""

    filters: Filters = Filters()
    scores: Annotated[Scores, scores_of("subject")] = Field(default={})
    """Further named scores to store and filter by, built in or plug-ins (docs/reference/extending.md)."""
    duplicates: Duplicates = Duplicates()
    """The thresholds for deduplication within a group, where a pair of near-duplicates would teach copying.
    """
    max_group: int = Field(default=32, ge=2)
    """The largest group in which every two images are compared. In a larger group, an image is compared with
    its nearest neighbours, and a pair must stand out from the rest of the group.
    """
    min_similarity: _Cosine = "auto"
    """Minimum cosine similarity of a candidate pair's embeddings. `auto`: the default for the encoder. A pair
    that stands out, or whose subject the source states, may be 1.6 times as far apart in cosine distance.
    """
    max_similarity: _Cosine = 0.97
    """Maximum cosine similarity of a candidate pair, above which its images are near-duplicates. `auto`: the
    default for the encoder.
    """
    pairs_per_picture: int = Field(default=5, ge=1)
    """Maximum number of candidate pairs that contain the same image. The most similar pairs are taken first.
    For synthetic albums, this defaults to 3 and `min_similarity` to 0.6.
    """
    words: dict[SubjectType, list[str]] = WORDS
    """The keywords that name a subject in captions, by subject type. They are used with `vlm.kind: source`.
    If two captions share several keywords, the types rank human, animal, object, abstract, style.
    """
    encoder: AnyEmbedder | None = None
    """The image encoder that measures the similarity of pairs. Null: the encoder of `curation.t2i.embedding`
    if its kind is `transformers`, otherwise the semantic encoder.
    """

    judge: Literal["vlm", "source"] = "vlm"
    """The judge of whether a pair shares a subject. `vlm`: the model in the section `vlm`, if there is one.
    `source`: the images' folders, captions and similarity, even if there is a model.
    """

    def embedding(self, of_t2i: Embedding | None) -> Embedding:
        """Return the embedding settings for subject pairs, given the value of `curation.t2i.embedding`."""
        shared = of_t2i.encoder if of_t2i and isinstance(of_t2i.encoder, TransformersEmbedder) else None
        return Embedding(encoder=encoder) if (encoder := self.encoder or shared) else Embedding()


class GroupSettings(Section):
    """The settings of the stage subject/grouped, which filters each group of images in subject/scored."""

    filters: Filters
    duplicates: Duplicates
    max_group: int
    scores: dict[str, Bounds] = Field(default={})


class CandidateSettings(Section):
    """The settings of the stage subject/candidates, which pairs images by their embedding similarity.

    The inputs are subject/grouped, subject/embedded, and subject/scored for the thumbnails.
    """

    min_similarity: float | Literal["auto"]
    max_similarity: float | Literal["auto"]
    pairs_per_picture: int


class ConfirmSettings(CheckingTexts, Blurring, Redacting):
    """The settings of the stage subject/confirmed, which verifies the pairs and writes their documents.

    The inputs are subject/candidates, subject/grouped, and subject/scored for the thumbnails.
    """

    source: Source
    vlm: VlmSettings
    words: dict[SubjectType, list[str]]
    """The subject keywords by type. This is empty if a VLM is queried, because a VLM does not need them."""
