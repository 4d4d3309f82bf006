"""Judges prefer pictures that show what their prompt asks for, and never turn a failure into a score."""

from __future__ import annotations

import math
import re
from pathlib import Path
from threading import Thread
from typing import Any

import pytest
import torch
from PIL import Image
from safetensors.torch import save_file
from tests.jobs.common.vlm.server import Seen, VlmServer
from tests.jobs.curate.t2i.published import CONFIG, publish_clip
from tests.jobs.reinforce.reward_server import Answer, Judge, brightness, hang, scores

from nextscale.infra.errors import UserError
from nextscale.jobs.common.vlm.settings import SourceText
from nextscale.jobs.curate.pictures.embedders import OpenClip
from nextscale.jobs.reinforce.detector import COLOURS
from nextscale.jobs.reinforce.flow_grpo_server import make_server
from nextscale.jobs.reinforce.prompts import Prompt
from nextscale.jobs.reinforce.rewards import open_judge, score, try_judge
from nextscale.jobs.reinforce.settings import (
    ClipReward,
    LooksReward,
    ObjectsReward,
    SceneReward,
    ServedReward,
    TextReward,
    VlmReward,
)
from nextscale.jobs.sample_data.scenes.draw import draw, png_bytes
from nextscale.jobs.sample_data.scenes.truth import Clause, Truth, truth_of
from nextscale.jobs.sample_data.scenes.world import sample_scene

PICTURES = [Image.new("RGB", (64, 32), color) for color in ("white", "blue")]
CAT = Prompt("a cat")


def opened(reward: Any) -> Any:
    return open_judge("own", reward, SourceText())


def values(judge: Any, prompt: Prompt = CAT) -> list[float]:
    return [one.value for one in score(judge, prompt, PICTURES)]


def claiming(**clause: Any) -> Prompt:
    return Prompt("a “sign”", Truth(tag="", include=(Clause(**clause),)))


@pytest.mark.parametrize(
    "reward",
    [SceneReward(), SceneReward(strict=True), pytest.param(TextReward(), marks=pytest.mark.chaos)],
    ids=str,
)
def test_right_pictures_score_higher_than_wrong_ones(reward: Any) -> None:
    known, (_, line) = try_judge(opened(reward), "own", [claiming(kind="star"), CAT])
    right, wrong, noise = map(float, re.findall(r"([\d.]+) for", line))
    assert known == [True, False]
    assert right > 0.95 > 0.5 > max(wrong, noise)


def test_a_judge_that_cannot_tell_them_apart_is_named(judge: Judge) -> None:
    judge.answer = lambda pictures: scores([0] * len(pictures))
    assert (
        "does not prefer the matching" in try_judge(opened(ServedReward(url=judge.url)), "own", [CAT])[1][-1]
    )


def test_the_region_of_a_scene_is_where_its_shapes_are() -> None:
    for scene in (sample_scene(0, number) for number in range(5)):
        (found,) = opened(SceneReward())(Prompt("", truth_of(scene)), [draw(scene, 64)])
        for shape in scene.shapes:
            (box,) = [b for b in found.boxes if b[0] < shape.x < b[2] and b[1] < shape.y < b[3]]
            assert box[2] - box[0] == pytest.approx(shape.side, rel=0.3)


@pytest.mark.integration
@pytest.mark.parametrize(
    ("answer", "problem"),
    [
        (lambda _: b"<html>", "reply: Invalid JSON"),
        (lambda _: b"\x80\x04cos\nsystem\n.", "reply: Invalid JSON"),
        (lambda _: scores([]), "the reply has 0 scores for"),
        (lambda pictures: scores([math.nan] * len(pictures)), "the score is nan"),
        (lambda pictures: scores([math.inf] * len(pictures)), "the score is inf"),
        (hang, "Timeout"),
        (lambda _: b" " * (1 << 21), "larger than"),
        (lambda pictures: scores(["0.6"] * len(pictures)), "reply.scores.0: Input should be a valid number"),
        (
            lambda _: b'{"scores": [1], "boxes": [[[0, 0, 30, 20]]]}',
            "reply.boxes.0.0.2: Input should be less",
        ),
        (None, "ConnectError"),
    ],
    ids=[
        "nonsense",
        "pickle",
        "too few",
        "NaN",
        "infinite",
        "hangs",
        "endless",
        "words",
        "pixels",
        "refuses",
    ],
)
def test_a_server_that_fails_gives_no_score_and_a_reason(judge: Judge, answer: Answer, problem: str) -> None:
    judge.answer, url = answer, judge.url if answer else "http://127.0.0.1:1"
    served = opened(ServedReward(url=url, timeout=0.05 if problem == "Timeout" else 60))
    assert list(map(math.isnan, values(served))) == [True, True]
    with pytest.raises(UserError, match=rf"rewards\.own: no score for any image .*{problem}"):
        try_judge(served, "own", [CAT])


def test_a_proxy_is_not_asked_for_a_server_nearby(judge: Judge, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {
        "http_proxy": "http://127.0.0.1:1",
        "all_proxy": "socks5://a:1",
        "no_proxy": "",
    }.items():
        monkeypatch.setenv(name, value)
    assert values(opened(ServedReward(url=judge.url))) == brightness(PICTURES)


def test_a_scorer_of_flow_grpo_is_served_in_json() -> None:
    def scorer(pixels_BCHW: torch.Tensor, prompts: list[str], metadata: list[dict[str, Any]]) -> Any:
        return {"avg": pixels_BCHW[:, 0].mean((1, 2)) * metadata[0]["include"][0]["count"]}, {}

    with make_server(scorer, "127.0.0.1", 0) as server:
        Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        served = opened(ServedReward(url=f"http://127.0.0.1:{server.server_port}"))
        assert values(served, claiming(count=3)) == [3, 0]
        assert "KeyError('include')" in score(served, CAT, PICTURES)[0].problem
        server.shutdown()


@pytest.mark.integration
def test_a_model_is_asked_about_each_picture_and_sees_what_was_edited() -> None:
    def answer(seen: Seen) -> dict[str, object]:
        if len(seen.pictures) == 2:
            return {"reason": "edited", "score": 5, "follows": False}
        return {"reason": "seen", "score": 9 if "a cat" in seen.text else 2}

    with VlmServer(answer) as server:
        judge = open_judge("taste", VlmReward(), server.settings())
        prompts = CAT, Prompt("a dog"), Prompt("paint it", images=(png_bytes(PICTURES[0]),))
        assert [values(judge, prompt) for prompt in prompts] == [[0.9] * 2, [0.2] * 2, [0.5] * 2]
    with pytest.raises(UserError, match="no score for any image"):
        try_judge(opened(VlmReward()), "own", [CAT])


@pytest.mark.integration
def test_clip_and_aesthetic_scores_come_from_the_embeddings(tmp_path: Path) -> None:
    name, weights = publish_clip(tmp_path / "clip"), str(tmp_path / "weights.safetensors")
    clip = OpenClip(name, "")
    cosines = torch.cosine_similarity(clip.images(PICTURES), clip.texts([CAT.text]))
    assert values(opened(ClipReward(model=name))) == pytest.approx(cosines.tolist(), abs=1e-6)
    sizes = {0: (1024, CONFIG["embed_dim"]), 2: (128, 1024), 4: (64, 128), 6: (16, 64), 7: (1, 16)}
    first = {f"layers.{n}.weight": torch.eye(*size) for n, size in sizes.items()}
    save_file(first | {f"layers.{n}.bias": torch.ones(size[0]) for n, size in sizes.items()}, weights)
    looks = opened(LooksReward(predictor={"weights": weights, "clip": name}))
    assert values(looks) == pytest.approx((clip.images(PICTURES)[:, 0] + 5).tolist())


@pytest.mark.integration
def test_clauses_are_held_against_what_a_detector_finds(tmp_path: Path) -> None:
    """This detector sees a mouse at the left of every picture, three times over."""
    from transformers import YolosConfig, YolosForObjectDetection, YolosImageProcessor

    sizes = {"hidden_size": 12, "num_hidden_layers": 2, "intermediate_size": 8, "num_detection_tokens": 3}
    model = YolosForObjectDetection(YolosConfig(**sizes, id2label={0: "mouse", 1: "dog"}))
    model.class_labels_classifier.layers[-1].bias.data[0] = 9
    model.bbox_predictor.layers[-1].bias.data = torch.tensor([0.2, 0.5, 0.2, 0.4]).logit()
    model.save_pretrained(tmp_path)
    YolosImageProcessor(size={"height": 32, "width": 32}).save_pretrained(tmp_path)
    judge = opened(ObjectsReward(detector=str(tmp_path), colours=publish_clip(tmp_path / "clip")))
    found = judge(claiming(kind="computer mouse", place="left"), PICTURES)[0]
    assert (found.value, *found.boxes[0]) == pytest.approx((1, 0.1, 0.3, 0.3, 0.7), abs=0.01)
    assert values(judge, claiming(kind="mouse", count=2)) == values(judge, claiming(kind="dog")) == [0, 0]
    assert sum(values(judge, claiming(kind="mouse", color=colour))[0] for colour in COLOURS) == 1
    assert not judge.knows(claiming(kind="zebra"))
    with pytest.raises(UserError, match=r"own\.detector: cannot load"):
        opened(ObjectsReward(detector=str(tmp_path / "clip")))
    model.vit.save_pretrained(tmp_path)  # transformers would give this backbone random heads
    with pytest.raises(UserError, match=r"own\.detector: cannot load .* weights are missing"):
        opened(ObjectsReward(detector=str(tmp_path), colours=None))
