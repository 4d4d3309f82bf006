"""What judges pictures. Where a judge has no score, the picture is left out; it never gets a zero.

Memory that runs out is no missing score: it ends the training, which can then be resumed.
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
from typing import Annotated, Any, Protocol

import httpx2
import numpy as np
from PIL import Image, ImageDraw, ImageOps
from pydantic import BaseModel, Field, ValidationError

from nextscale.infra.errors import UserError
from nextscale.infra.out_of_memory import OutOfMemoryError
from nextscale.infra.plugins.host import Host, PluginError
from nextscale.jobs.charts.style import font
from nextscale.jobs.curate.pictures.aesthetic import LaionScorer
from nextscale.jobs.curate.pictures.embedders import OpenClip
from nextscale.jobs.curate.understanding.read import Recogniser
from nextscale.jobs.generation.output_files import png_bytes
from nextscale.jobs.reinforce.detector import Detector
from nextscale.jobs.reinforce.judge_plugin import judged
from nextscale.jobs.reinforce.prompts import Prompt, open_picture
from nextscale.jobs.reinforce.settings import (
    AnyReward,
    ClipReward,
    LooksReward,
    ObjectsReward,
    PluginReward,
    SceneReward,
    ServedReward,
    TextReward,
)
from nextscale.jobs.runtime.batch_runner import ON_CPU, Runner
from nextscale.jobs.scenes.find import find_shapes
from nextscale.jobs.scenes.sample import make_sample
from nextscale.jobs.scenes.truth import Truth
from nextscale.jobs.scenes.verify import Verdict
from nextscale.jobs.scenes.verify import judge as check_claims
from nextscale.jobs.scenes.world import COLORS, KINDS
from nextscale.jobs.vlm.answers import EditVerdict, PictureScore
from nextscale.jobs.vlm.open import open_vlm
from nextscale.jobs.vlm.question import Question
from nextscale.jobs.vlm.settings import VlmSettings
from nextscale.model.grpo import Box

MAX_REPLY = 1 << 20
"""Size limit of a server's reply, in bytes."""

TRIED = 4
"""Prompts that each judge is asked about before a training."""

MOST = 1e30
"""Scores beyond it are none: some servers use the largest number for a failure."""

_TRIED_SEED = 2_000_000

_QUOTED = re.compile(r'"([^"]+)"|“([^”]+)”')


Pictures = Sequence[Image.Image]


@dataclass(frozen=True)
class Score:
    """What a judge says about a picture."""

    value: float
    """NaN if it is missing."""
    boxes: tuple[Box, ...] = ()
    """The region that it is about; none: the whole picture."""
    problem: str = ""
    """Why it is missing."""


class Judge(Protocol):
    """Scores the pictures of a prompt."""

    def knows(self, _prompt: Prompt, /) -> bool:
        """Whether it can judge a prompt; the others are left to other judges."""
        return True

    def __call__(self, prompt: Prompt, pictures: Pictures, /) -> list[Score]:
        """A score for each picture."""
        ...


def open_judge(name: str, reward: AnyReward, vlm: VlmSettings, runner: Runner = ON_CPU) -> Judge:
    """Load what a reward needs; `runner` runs its networks.

    Raises:
        UserError: it cannot be loaded.
    """
    where = f"reinforcement.rewards.{name}"
    match reward:
        case SceneReward():
            return ClauseJudge(None, reward.strict)
        case ObjectsReward():
            return ClauseJudge(Detector(reward, where, runner), reward.strict)
        case ServedReward():
            return ServedJudge(reward)
        case PluginReward():
            return _PluginJudge(Host(reward))
        case ClipReward():
            return ClipJudge(OpenClip(reward.model, f"{where}.model", runner))
        case TextReward():
            return TextJudge(runner.on_gpu)
        case LooksReward():
            return LooksJudge(LaionScorer(reward.predictor, runner))
    return VlmJudge(vlm)


def score(judge: Judge, prompt: Prompt, pictures: Pictures) -> list[Score] | None:
    """A judge's scores, each finite or missing with a reason; None if the prompt is not for this judge."""
    try:
        return _score(judge, prompt, pictures)
    except PluginError as error:
        return missing(error.detail or str(error), len(pictures))


def _score(judge: Judge, prompt: Prompt, pictures: Pictures) -> list[Score] | None:
    """The same, but raises `PluginError` if a plug-in is broken whatever it is asked."""
    if not judge.knows(prompt):
        return None
    try:
        found = judge(prompt, pictures)
    except (PluginError, OutOfMemoryError):
        raise
    except Exception as error:  # whatever one group does to a judge must not end a training
        return missing(f"{type(error).__name__}: {error}".partition("\n")[0].rstrip(": ."), len(pictures))
    return [
        one if abs(one.value) < MOST else Score(math.nan, problem=one.problem or f"the score is {one.value}")
        for one in found
    ]


def missing(problem: str, count: int) -> list[Score]:
    """No score for some pictures."""
    return [Score(math.nan, problem=problem)] * count


def try_judge(judge: Judge, name: str, prompts: Sequence[Prompt]) -> tuple[list[bool], list[str]]:
    """Ask a judge about good and bad pictures: a prompt's example, another prompt's, and noise.

    Returns:
        Whether it can judge each of a training's prompts, and lines for the log.

    Raises:
        UserError: it can judge none of them, or it scores nothing.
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
    good = [ImageOps.pad(one, noise.size) for one in good]  # servers stack the pictures of a request
    others = good if len(good) > 1 else [Image.new("RGB", noise.size, "gray")]
    asked = [_score(judge, examples[n], [one, others[n - 1], noise]) or [] for n, one in enumerate(good)]
    if answered := [[one.value for one in row] for row in asked if not any(one.problem for one in row)]:
        right, wrong, noisy = np.mean(answered, axis=0)
        lines.append(
            f"{right:.3g} for matching images, {wrong:.3g} for mismatched ones, {noisy:.3g} for noise"
        )
        # A judge of looks ignores the prompt, so wrong pictures may tie.
        if right <= noisy or right < wrong - 0.05 * (right - noisy):
            lines.append("does not prefer the matching images; check that higher scores mean better ones")
    else:  # a server may know only the training's prompts
        (blind,) = _score(judge, own[0], [noise]) or []
        if blind.problem and all(one.problem for row in asked for one in row):
            fix = "Check the reward model, then run the same command again"
            raise UserError(f"no score for any image ({blind.problem})", where, fix)
        said = f"no score ({blind.problem})" if blind.problem else f"{blind.value:.3g}"
        lines.append(f"{said} for noise; give some prompts an `example` to test it on good images")
    return known, [f"reward {name}: {line}" for line in lines]


def _examples() -> list[Prompt]:
    """Prompts with a picture that is right: scenes, then signs."""
    samples = [make_sample(_TRIED_SEED, number, 256) for number in range(TRIED)]
    found = [Prompt(one.caption, Truth.model_validate_json(one.truth), example=one.png) for one in samples]
    for word in ("OPEN", "MILK", "TAXI"):
        sign = Image.new("RGB", (256, 256), "white")
        ImageDraw.Draw(sign).text((128, 128), word, "black", font(64), "mm")
        found.append(Prompt(f'a sign that says "{word}"', example=png_bytes(sign, {})))
    return found


class ClauseJudge(Judge):
    """Holds a prompt's clauses against what a detector finds; without one, against the shapes of a scene."""

    def __init__(self, detector: Detector | None, strict: bool) -> None:
        self._detector, self._strict = detector, strict

    def knows(self, prompt: Prompt, /) -> bool:
        """Whether the prompt has clauses, and only about what can be found."""
        if prompt.truth is None:
            return False
        if self._detector:
            return self._detector.knows(prompt.truth)
        clauses = (*prompt.truth.include, *prompt.truth.exclude)
        return all(one.kind in (None, *KINDS) and one.color in (None, *COLORS) for one in clauses)

    def __call__(self, prompt: Prompt, pictures: Pictures, /) -> list[Score]:
        """The share of claims that are right, or whether all are."""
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
    """The cosine between picture and prompt, in a space that was trained to bring matching ones together."""

    def __init__(self, clip: OpenClip) -> None:
        self._clip = clip

    def __call__(self, prompt: Prompt, pictures: Pictures, /) -> list[Score]:
        """From -1 to 1."""
        return list(map(Score, (self._clip.images(pictures) @ self._clip.texts([prompt.text])[0]).tolist()))


class TextJudge(Judge):
    """Reads the text in pictures and compares it with what the prompt has in quotation marks."""

    def __init__(self, on_gpu: bool = False) -> None:
        self._read = Recogniser(on_gpu)

    def knows(self, prompt: Prompt, /) -> bool:
        """Whether the prompt quotes something."""
        return bool(_quoted(prompt.text))

    def __call__(self, prompt: Prompt, pictures: Pictures, /) -> list[Score]:
        """The share of matching letters (Ratcliff and Obershelp's)."""
        wanted = _quoted(prompt.text)
        return [
            Score(SequenceMatcher(None, wanted, _letters(found.text), autojunk=False).ratio(), found.boxes)
            for found in map(self._read, pictures)
        ]


def _quoted(prompt: str) -> str:
    return _letters("".join(straight or curly for straight, curly in _QUOTED.findall(prompt)))


def _letters(text: str) -> str:
    """A text as it is compared: letters and digits, in lower case."""
    return "".join(letter for letter in text.lower() if letter.isalnum())


class LooksJudge(Judge):
    """LAION's aesthetic predictor."""

    def __init__(self, scorer: LaionScorer) -> None:
        self._scorer = scorer

    def __call__(self, _prompt: Prompt, pictures: Pictures, /) -> list[Score]:
        """About 1 to 10."""
        return list(map(Score, self._scorer.ratings(pictures)))


class VlmJudge(Judge):
    """Asks the model of the recipe's section `vlm`; about edits, what curation asks."""

    def __init__(self, settings: VlmSettings) -> None:
        self._vlm = open_vlm(settings, None)

    def __call__(self, prompt: Prompt, pictures: Pictures, /) -> list[Score]:
        """From 0 to 1."""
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
    """The user's own code."""

    def __init__(self, host: Host) -> None:
        self._host = host

    def __call__(self, prompt: Prompt, pictures: Pictures, /) -> list[Score]:
        conditions = [open_picture(image) for image in prompt.images]
        return [
            Score(math.nan, problem=one.detail) if isinstance(one, PluginError) else Score(one)
            for one in judged(self._host, pictures, prompt.text, _metadata(prompt), conditions)
        ]


def _metadata(prompt: Prompt) -> dict[str, Any]:
    return (prompt.truth.to_dict() if prompt.truth else {}) | prompt.metadata


_Edge = Annotated[float, Field(ge=-1, le=2)]
"""A box may reach beyond its picture, but one in pixels would silently cover all of it."""


class _Reply(BaseModel, strict=True):
    """What a server answers."""

    scores: list[float | None]
    boxes: list[tuple[tuple[_Edge, _Edge, _Edge, _Edge], ...]] | None = None


class ServedJudge(Judge):
    """Asks a server, in JSON."""

    def __init__(self, reward: ServedReward) -> None:
        self._reward = reward
        # No connection is kept: a server may close an idle one just when it is used again.
        # Plain HTTP stays within a cluster, which a proxy for the internet cannot reach.
        outside = reward.url.startswith("https")
        self._client = httpx2.Client(
            timeout=reward.timeout, headers={"Connection": "close"}, trust_env=outside
        )

    def __call__(self, prompt: Prompt, pictures: Pictures, /) -> list[Score]:
        """Whatever the server says."""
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
        return list(map(Score, values, boxes))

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
