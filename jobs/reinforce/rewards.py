"""Implement the reward models (judges) that score generated images.

If a judge has no score for an image, the image is left out of the update. It never gets a zero. Running out
of memory does not count as a missing score: it ends the training, which can then be resumed.

Shapes: B generated images, R real images, D width of an embedding.
"""

from __future__ import annotations

import base64
import io
import math
import re
import time
from collections.abc import Sequence
from dataclasses import dataclass
from difflib import SequenceMatcher
from functools import cache, lru_cache
from typing import Annotated, Any, Protocol

import httpx2
import numpy as np
from PIL import Image, ImageDraw, ImageOps
from pydantic import BaseModel, Field, ValidationError
from torch import Tensor

from nextscale.infra.config.inference import Inference
from nextscale.infra.errors import UserError
from nextscale.infra.files.full_disk import raise_if_disk_full
from nextscale.infra.hardware.gpu_reservation import hide_unreserved_gpus
from nextscale.infra.hardware.out_of_memory import OutOfMemoryError
from nextscale.infra.plugins.host import Host, PluginError
from nextscale.jobs.common.charts.style import font
from nextscale.jobs.common.formats.tar_index import DamagedTarError
from nextscale.jobs.common.runtime.batch_runner import ON_CPU, Runner
from nextscale.jobs.common.runtime.decoding import LazyImage
from nextscale.jobs.common.vlm.answers import EditVerdict, PictureScore
from nextscale.jobs.common.vlm.open import open_vlm
from nextscale.jobs.common.vlm.question import Question
from nextscale.jobs.common.vlm.settings import TransformersModel, VlmSettings
from nextscale.jobs.curate.pictures.aesthetic import LaionScorer
from nextscale.jobs.curate.pictures.embedders import Embedder
from nextscale.jobs.curate.understanding.read import Recogniser
from nextscale.jobs.reinforce.colours import embed_colours
from nextscale.jobs.reinforce.detector import Detector
from nextscale.jobs.reinforce.judge_plugin import score_with_plugin
from nextscale.jobs.reinforce.prompts import Prompt, Reference, open_picture
from nextscale.jobs.reinforce.reward_encoders import CACHED_PROMPTS, RewardEncoders, SharedEncoder
from nextscale.jobs.reinforce.settings import (
    AnyReward,
    ClipReward,
    ColoursReward,
    LikenessReward,
    LooksReward,
    ObjectsReward,
    PluginReward,
    SceneReward,
    ServedReward,
    TextReward,
)
from nextscale.jobs.sample_data.scenes.find import find_shapes
from nextscale.jobs.sample_data.scenes.sample import make_sample
from nextscale.jobs.sample_data.scenes.truth import Truth
from nextscale.jobs.sample_data.scenes.verify import Verdict
from nextscale.jobs.sample_data.scenes.verify import judge as check_claims
from nextscale.jobs.sample_data.scenes.world import COLORS, KINDS
from nextscale.model.grpo import Box
from nextscale.model.inference.outputs import png_bytes

MAX_REPLY = 1 << 20
"""The maximum size of a reward server's reply, in bytes."""

TRIED = 4
"""The number of prompts on which each reward model is tested before training."""

MOST = 1e30
"""The magnitude from which a score counts as missing. Some servers return a huge number for a failure."""

_TRIED_SEED = 2_000_000

_SEARCH_SECONDS, _MAX_FAILED_PROMPTS = 120, 32
"""The limits of the search for a prompt that a reward scores: its time, and the prompts on which it fails."""

_QUOTED = re.compile(r'"([^"]+)"|“([^”]+)”')


Pictures = Sequence[Image.Image]


@dataclass(frozen=True)
class Score:
    """A reward model's score for one image."""

    value: float
    """The reward, or NaN if the score is missing."""
    boxes: tuple[Box, ...] = ()
    """The boxes of the image regions that the score is about. No boxes means the whole image."""
    problem: str = ""
    """The reason why the score is missing, or an empty string."""
    distance: float | None = None
    """The mean cosine distance to the other images that were scored with this one, if they were embedded."""
    is_declined: bool = False
    """Whether the score is missing because the reward model answered NaN or null, rather than failed."""


class Judge(Protocol):
    """The interface of a reward model, which scores the images generated for a prompt."""

    def knows(self, _prompt: Prompt, /) -> bool:
        """Return whether this reward model can score a prompt. Other prompts are left to other rewards."""
        return True

    def __call__(self, prompt: Prompt, pictures: Pictures, /) -> list[Score]:
        """Return one score for each of the prompt's images."""
        ...


def open_judge(
    name: str,
    reward: AnyReward,
    vlm: VlmSettings,
    runner: Runner = ON_CPU,
    encoders: RewardEncoders | None = None,
) -> Judge:
    """Load the reward model that a reward's settings describe. `runner` runs its neural networks.

    Rewards that are opened with the same `encoders` share an encoder if they name the same one.

    Raises:
        UserError: the reward model cannot be loaded.
    """
    where, encoders = f"reinforcement.rewards.{name}", encoders or RewardEncoders(runner)
    match reward:
        case SceneReward():
            return ClauseJudge(None, reward.strict)
        case ObjectsReward():
            return ClauseJudge(Detector(reward, where, runner), reward.strict)
        case ServedReward():
            return ServedJudge(reward)
        case PluginReward():
            hide_unreserved_gpus()
            return _PluginJudge(Host(reward))
        case ClipReward():
            return ClipJudge(encoders.open(name, reward))
        case LikenessReward():
            return LikenessJudge(encoders.open(name, reward), reward)
        case ColoursReward():
            return ColoursJudge(reward)
        case TextReward():
            return TextJudge(runner.on_gpu)
        case LooksReward():
            return LooksJudge(LaionScorer(reward.predictor, runner))
    return VlmJudge(_place_vlm(vlm, runner), runner.settings)


def _place_vlm(vlm: VlmSettings, runner: Runner) -> VlmSettings:
    """Return the VLM's settings with a local model on the CPU, if the rewards' runner has no GPU."""
    if isinstance(vlm, TransformersModel) and not runner.on_gpu:
        return vlm.model_copy(update={"device": "cpu"})
    return vlm


def score(judge: Judge, prompt: Prompt, pictures: Pictures) -> list[Score] | None:
    """Score a prompt's images with a reward model. Each score is finite, or is missing with a reason.

    Return None if the reward model cannot score this prompt.
    """
    try:
        return _score(judge, prompt, pictures)
    except PluginError as error:
        return missing(error.detail or str(error), len(pictures))


def _score(judge: Judge, prompt: Prompt, pictures: Pictures) -> list[Score] | None:
    """Score images as `score` does, but raise `PluginError` if a plug-in is broken for every input."""
    if not judge.knows(prompt):
        return None
    try:
        found = judge(prompt, pictures)
    except PluginError, OutOfMemoryError, DamagedTarError:
        raise
    except Exception as error:  # a failure on one group must not end the training
        raise_if_disk_full(error)
        return missing(f"{type(error).__name__}: {error}".partition("\n")[0].rstrip(": ."), len(pictures))
    return [one if abs(one.value) < MOST else _explain_missing(one) for one in found]


def _explain_missing(one: Score) -> Score:
    """Convert a score that is NaN or too large to a missing score with a reason."""
    declined = one.is_declined if one.problem else math.isnan(one.value)
    return Score(math.nan, problem=one.problem or f"the score is {one.value}", is_declined=declined)


def list_training_rewards(reward: AnyReward, scores: Sequence[Score]) -> list[float]:
    """Return the values that training optimises for a group: its scores, plus any bonus for `variety`."""
    variety = reward.variety if isinstance(reward, LikenessReward) else 0.0
    return [one.value + variety * one.distance if variety and one.distance else one.value for one in scores]


def missing(problem: str, count: int) -> list[Score]:
    """Return `count` missing scores, each with `problem` as its reason."""
    return [Score(math.nan, problem=problem)] * count


def try_judge(judge: Judge, name: str, prompts: Sequence[Prompt]) -> tuple[list[bool], list[str]]:
    """Test a reward model before training, on a prompt's example image, a mismatched image and noise.

    Returns:
        Whether the reward model can score each of the training prompts, and lines for the log.

    Raises:
        UserError: the reward model can score none of the prompts, or returns no score for any image.
    """
    where, known = f"reinforcement.rewards.{name}", [judge.knows(prompt) for prompt in prompts]
    if not any(known):
        fix = "`scenes` and `objects` need clauses about objects they know; `text` needs quoted words"
        raise UserError(f"cannot score any of the prompts, such as {prompts[0].text[:60]!r}", where, fix)
    lines = []
    if not all(known):
        first = prompts[known.index(False)].text[:60]
        lines.append(f"cannot score {known.count(False)} of {len(known)} prompts, such as {first!r}")
    own = [prompt for prompt, knows in zip(prompts, known, strict=True) if knows]
    examples = [prompt for prompt in own if prompt.example] or list(filter(judge.knows, _examples()))
    noise = Image.fromarray(np.random.default_rng(0).integers(256, size=(256, 256, 3), dtype=np.uint8))
    good = [open_picture(prompt.example) for prompt in examples[:TRIED] if prompt.example]
    # Use one size, because servers stack the images of a request.
    good = [ImageOps.pad(one, noise.size) for one in good]
    others = good if len(good) > 1 else [Image.new("RGB", noise.size, "gray")]
    asked = [_score(judge, examples[n], [one, others[n - 1], noise]) or [] for n, one in enumerate(good)]
    if answered := [[one.value for one in row] for row in asked if not any(one.problem for one in row)]:
        right, wrong, noisy = np.mean(answered, axis=0)
        lines.append(
            f"{right:.3g} for matching images, {wrong:.3g} for mismatched ones, {noisy:.3g} for noise"
        )
        # An aesthetic reward ignores the prompt, so mismatched images may tie with matching ones.
        if right <= noisy or right < wrong - 0.05 * (right - noisy):
            lines.append("does not prefer the matching images; check that higher scores mean better ones")
    else:  # a server may know only the training's prompts
        blind, tried = _find_first_score(judge, own, noise)
        if blind.problem and all(one.problem for row in asked for one in row):
            what = f"no score for any image ({blind.problem}), on {tried:,} of the {len(own):,} prompts"
            raise UserError(what, where, "Check the reward model, then run the same command again")
        said = f"no score ({blind.problem})" if blind.problem else f"{blind.value:.3g}"
        lines.append(f"{said} for a test image; give its prompts an `example` to compare good and bad images")
    return known, [f"reward {name}: {line}" for line in lines]


def _find_first_score(judge: Judge, prompts: Sequence[Prompt], noise: Image.Image) -> tuple[Score, int]:
    """Score an image for one prompt after another, until a prompt gets a score.

    A reward may be meant for only some of the prompts. They are tried in a random order, because the prompts
    of one task often stand together. The image is the prompt's example, or else `noise`.

    Returns:
        That score, or else the first missing score, and the number of prompts that were tried.
    """
    scores: list[Score] = []
    failures, deadline = 0, time.monotonic() + _SEARCH_SECONDS
    for number in np.random.default_rng(0).permutation(len(prompts)).tolist():
        prompt = prompts[number]
        image = ImageOps.pad(open_picture(prompt.example), noise.size) if prompt.example else noise
        (found,) = _score(judge, prompt, [image]) or []
        scores.append(found)
        if not found.problem:
            return found, len(scores)
        failures += not found.is_declined
        if failures >= _MAX_FAILED_PROMPTS or time.monotonic() > deadline:
            break
    return scores[0], len(scores)


@cache
def _examples() -> tuple[Prompt, ...]:
    """Return built-in test prompts with matching images: synthetic scenes, followed by signs with a word."""
    samples = [make_sample(_TRIED_SEED, number, 256) for number in range(TRIED)]
    found = [Prompt(one.caption, Truth.model_validate_json(one.truth), example=one.png) for one in samples]
    for word in ("OPEN", "MILK", "TAXI"):
        sign = Image.new("RGB", (256, 256), "white")
        ImageDraw.Draw(sign).text((128, 128), word, "black", font(64), "mm")
        found.append(Prompt(f'a sign that says "{word}"', example=png_bytes(sign, {})))
    return tuple(found)


class ClauseJudge(Judge):
    """A reward model that checks a prompt's clauses against the objects that are found in the image.

    The objects come from a detector. Without one, they are the shapes of a synthetic scene.
    """

    def __init__(self, detector: Detector | None, strict: bool) -> None:
        self._detector, self._strict = detector, strict

    def knows(self, prompt: Prompt, /) -> bool:
        """Return whether the prompt has clauses, and mentions only objects and colours that can be found."""
        if prompt.truth is None:
            return False
        if self._detector:
            return self._detector.knows(prompt.truth)
        clauses = (*prompt.truth.include, *prompt.truth.exclude)
        return all(one.kind in (None, *KINDS) and one.color in (None, *COLORS) for one in clauses)

    def __call__(self, prompt: Prompt, pictures: Pictures, /) -> list[Score]:
        """Score each image by the fraction of claims that hold, or if `strict`, by whether all hold."""
        assert prompt.truth is not None
        truths, scores = [prompt.truth] * len(pictures), []
        for found in (
            self._detector.find_each(pictures, truths) if self._detector else map(find_shapes, pictures)
        ):
            verdict = Verdict(check_claims(found, prompt.truth))
            value = float(verdict.passed) if self._strict else verdict.score
            scores.append(Score(value, tuple(region.box for region in found.regions)))
        return scores


class ClipJudge(Judge):
    """A reward model that scores an image by its CLIP cosine similarity with the prompt."""

    def __init__(self, clip: SharedEncoder | Embedder) -> None:
        self._clip = clip if isinstance(clip, SharedEncoder) else SharedEncoder(clip)

    def __call__(self, prompt: Prompt, pictures: Pictures, /) -> list[Score]:
        """Return each image's cosine similarity with the prompt, from -1 to 1."""
        images_BD = self._clip.images(pictures)
        return _add_distances(images_BD @ self._clip.text(prompt.text), images_BD)


class LikenessJudge(Judge):
    """A reward model that scores an image by its similarity to real images of its prompt or its class."""

    def __init__(self, encoder: SharedEncoder, reward: LikenessReward) -> None:
        def embed(references: tuple[Reference, ...]) -> Tensor:
            return encoder.embed((LazyImage(one.load, one.real.pixels) for one in references), reward.side)

        self._encoder, self._reward = encoder, reward
        self._embed_references = lru_cache(CACHED_PROMPTS)(embed)

    def knows(self, prompt: Prompt, /) -> bool:
        """Return whether the prompt has real images."""
        return bool(prompt.references)

    def __call__(self, prompt: Prompt, pictures: Pictures, /) -> list[Score]:
        """Return each image's mean cosine similarity with its nearest real images, less any contrast."""
        reward = self._reward
        images_BD = self._encoder.images(pictures, reward.side)

        def measure(references: tuple[Reference, ...]) -> Tensor:
            real_RD = self._embed_references(references[: reward.references])
            return _average_nearest(images_BD, real_RD, reward.nearest)

        own, *others = prompt.classes if reward.by == "class" and prompt.classes else [prompt.references]
        values_B = measure(own)
        if reward.contrast and others:
            values_B = values_B - reward.contrast * sum(map(measure, others)) / len(others)
        return _add_distances(values_B, images_BD)


class ColoursJudge(Judge):
    """A reward model that compares an image's colours with those of the real images that have its prompt."""

    def __init__(self, reward: ColoursReward) -> None:
        self._reward = reward
        self._embed_references = lru_cache(CACHED_PROMPTS)(
            lambda some: embed_colours(map(Reference.load, some))
        )

    def knows(self, prompt: Prompt, /) -> bool:
        """Return whether the prompt has real images."""
        return bool(prompt.references)

    def __call__(self, prompt: Prompt, pictures: Pictures, /) -> list[Score]:
        """Return the mean overlap of each image's colour histogram with the nearest real ones (0 to 1)."""
        real_RD = self._embed_references(prompt.references[: self._reward.references])
        images_BD = embed_colours(pictures)
        return _add_distances(_average_nearest(images_BD, real_RD, self._reward.nearest), images_BD)


def _average_nearest(images_BD: Tensor, real_RD: Tensor, nearest: int) -> Tensor:
    """Return each image's mean similarity [B] to its nearest real images, of which at most half count."""
    return (images_BD @ real_RD.T).topk(max(1, min(nearest, len(real_RD) // 2))).values.mean(1)


def _add_distances(values_B: Tensor, images_BD: Tensor) -> list[Score]:
    """Return the values as scores, each with its image's mean cosine distance to the other images."""
    if len(values_B) < 2:
        return list(map(Score, values_B.tolist()))
    distances_B = (1 - images_BD @ images_BD.T).clamp(min=0).fill_diagonal_(0).sum(1) / (len(values_B) - 1)
    return [
        Score(value, distance=far) for value, far in zip(values_B.tolist(), distances_B.tolist(), strict=True)
    ]


class TextJudge(Judge):
    """A reward model that compares the OCR text of an image with the quoted text in the prompt."""

    def __init__(self, on_gpu: bool = False) -> None:
        self._read = Recogniser(on_gpu)

    def knows(self, prompt: Prompt, /) -> bool:
        """Return whether the prompt contains text in quotation marks."""
        return bool(_quoted_letters(prompt.text))

    def __call__(self, prompt: Prompt, pictures: Pictures, /) -> list[Score]:
        """Score each image by how similar its OCR text is to the quoted text (Ratcliff-Obershelp)."""
        wanted = _quoted_letters(prompt.text)
        return [
            Score(SequenceMatcher(None, wanted, _letters(found.text), autojunk=False).ratio(), found.boxes)
            for found in map(self._read, pictures)
        ]


def _quoted_letters(prompt: str) -> str:
    return _letters("".join(straight or curly for straight, curly in _QUOTED.findall(prompt)))


def _letters(text: str) -> str:
    """Reduce a text to its letters and digits in lower case, for comparison."""
    return "".join(letter for letter in text.lower() if letter.isalnum())


class LooksJudge(Judge):
    """A reward model that scores images with LAION's aesthetic predictor."""

    def __init__(self, scorer: LaionScorer) -> None:
        self._scorer = scorer

    def __call__(self, _prompt: Prompt, pictures: Pictures, /) -> list[Score]:
        """Return each image's aesthetic score, from about 1 to 10. The prompt is ignored."""
        return list(map(Score, self._scorer.ratings(pictures)))


class VlmJudge(Judge):
    """A reward model that asks the VLM of the recipe's `vlm` section to rate each image.

    For edits, it asks the same question as the curation of edits does.
    """

    def __init__(self, settings: VlmSettings, inference: Inference | None = None) -> None:
        self._vlm = open_vlm(settings, None, inference)

    def __call__(self, prompt: Prompt, pictures: Pictures, /) -> list[Score]:
        """Return the VLM's rating of how well each image follows the prompt, scaled to between 0 and 1."""
        before = [png_bytes(open_picture(image), {}) for image in prompt.images]
        questions: list[Question[Any]] = [
            Question(str(n), "edit_judge", EditVerdict, (*before, png), {"instruction": prompt.text})
            if before
            else Question(str(n), "picture_score", PictureScore, (png,), {"prompt": prompt.text})
            for n, png in enumerate(png_bytes(picture, {}) for picture in pictures)
        ]
        return [
            Score(
                reply.answer.score / 10 if reply.answer else math.nan,
                problem=": ".join(filter(None, (reply.problem, reply.detail))),
            )
            for reply in self._vlm.ask(questions)
        ]


class _PluginJudge(Judge):
    """A reward model that calls the user's own scoring function."""

    def __init__(self, host: Host) -> None:
        self._host = host

    def __call__(self, prompt: Prompt, pictures: Pictures, /) -> list[Score]:
        conditions = [open_picture(image) for image in prompt.images]
        return [
            Score(math.nan, problem=one.detail, is_declined=one.is_declined)
            if isinstance(one, PluginError)
            else Score(one)
            for one in score_with_plugin(self._host, pictures, prompt.text, _metadata(prompt), conditions)
        ]


def _metadata(prompt: Prompt) -> dict[str, Any]:
    return (prompt.truth.to_dict() if prompt.truth else {}) | prompt.metadata


_Edge = Annotated[float, Field(ge=-1, le=2)]
"""A box coordinate in a server's reply, as a fraction of the image's side.

A box may extend a little beyond the image. Larger values are refused, because a box in pixels would silently
cover the whole image.
"""


class _Reply(BaseModel, strict=True):
    """The JSON reply of a reward server: a score for each image, and optionally its boxes."""

    scores: list[float | None]
    boxes: list[tuple[tuple[_Edge, _Edge, _Edge, _Edge], ...]] | None = None


class ServedJudge(Judge):
    """A reward model that gets its scores from an HTTP server, using JSON."""

    def __init__(self, reward: ServedReward) -> None:
        self._reward = reward
        # Connections are not reused, because a server may close an idle one just as we use it again.
        # Proxies are ignored for plain HTTP, which stays inside a cluster that an internet proxy cannot
        # reach.
        outside = reward.url.startswith("https")
        self._client = httpx2.Client(
            timeout=reward.timeout, headers={"Connection": "close"}, trust_env=outside
        )

    def __call__(self, prompt: Prompt, pictures: Pictures, /) -> list[Score]:
        """Post the prompt and images to the server and return its scores. A bad reply gives NaN scores."""
        count = len(pictures)
        asked = {
            "prompts": [prompt.text] * count,
            "images": [_base64(picture) for picture in pictures],
            "metadata": [_metadata(prompt)] * count,
            "conditions": [_base64(open_picture(image)) for image in prompt.images],
        }
        try:
            reply = _Reply.model_validate_json(self._post(asked))
        except ValidationError as error:
            first = error.errors()[0]
            return missing(f"{'.'.join(map(str, ['reply', *first['loc']]))}: {first['msg']}", count)
        boxes = reply.boxes or [()] * count
        for name, answers in (("scores", reply.scores), ("lists of boxes", boxes)):
            if len(answers) != count:
                return missing(f"the reply has {len(answers)} {name} for {count} images", count)
        values = [math.nan if value is None else value for value in reply.scores]
        return list(map(Score, values, boxes, strict=False))

    def _post(self, asked: dict[str, Any]) -> bytes:
        reply, deadline = io.BytesIO(), time.monotonic() + self._reward.timeout
        with self._client.stream("POST", self._reward.url, json=asked) as stream:
            for piece in stream.iter_bytes():
                if time.monotonic() > deadline:
                    raise TimeoutError(f"the reply takes longer than {self._reward.timeout:g} seconds")
                if reply.tell() + len(piece) > MAX_REPLY:
                    raise ValueError(f"the reply is larger than {MAX_REPLY} bytes")
                reply.write(piece)
        if not stream.is_success:
            raise OSError(f"status {stream.status_code}, {reply.getvalue()[:200].decode(errors='replace')}")
        return reply.getvalue()


def _base64(picture: Image.Image) -> str:
    return base64.b64encode(png_bytes(picture, {})).decode()
