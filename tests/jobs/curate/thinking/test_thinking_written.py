"""Curated pictures with instructions and reasoning: riddles about scenes, and answers of a real server."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from common.vlm.server import Answer, Message, Seen, VlmServer
from support import commit, curated_scene, iter_documents

from nextscale.infra.job import JobSpec, Resources
from nextscale.infra.outputs.document import Document, ImageSegment, TextSegment, format_id
from nextscale.infra.outputs.manifest import Output, read_manifest
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.formats.curated_tars import tar_bytes
from nextscale.jobs.common.vlm.settings import SourceText, VlmSettings
from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.curate.thinking import write
from nextscale.jobs.curate.thinking.settings import ThinkingFilters, WriteSettings
from nextscale.jobs.sample_data.scenes.riddles import riddle
from nextscale.jobs.sample_data.scenes.truth import truth_of
from nextscale.jobs.sample_data.scenes.world import sample_scene

INSTRUCTION = "Draw the animal that China counts as its treasure."
REASONING = "That is the giant panda, not the red one: a panda with black ears among bamboo."


def captioned(folder: Path, count: int, told: bool = True) -> str:
    """A `t2i/captioned` of scenes that say what they show, or do not."""
    documents = []
    for place in range(count):
        document, media = curated_scene(place)
        truth = truth_of(sample_scene(0, place)).to_dict() if told else None
        metadata = document.metadata | {"truth": truth}
        documents.append((document.model_copy(update={"metadata": metadata}), media))
    entry = Output(str(folder)).publish("data/000000.tar", tar_bytes(documents), count)
    return commit(folder, "t2i/captioned", [entry], count)


def written(
    output: Path, folder: str, vlm: VlmSettings | None = None, share: float = 1, **filters: int
) -> dict[str, dict[str, Any]]:
    """Run the job; return the rows of its catalogue by source."""
    settings = WriteSettings(share=share, filters=ThinkingFilters(**filters), vlm=vlm or SourceText())
    spec = JobSpec(
        asset="thinking/written",
        partition="t2i-0000",
        fingerprint="0" * 16,
        inputs={"t2i/captioned": [folder]},
        output=str(output),
        settings=settings,
        resources=Resources(workers=1),
    )
    counts = write.run(spec, SilentReporter()).counts
    rows = read_catalogue(str(output)).to_pylist()
    assert len(rows) == counts.total == read_manifest(folder).counts.kept
    return {row["source"]: row for row in rows}


def texts(document: Document) -> list[str]:
    return [part.text for part in document.segments if isinstance(part, TextSegment)]


@pytest.mark.integration
def test_a_scene_is_asked_for_by_a_riddle_and_its_solution_is_learnt(tmp_path: Path) -> None:
    folder = captioned(tmp_path / "in", 20)
    rows = written(tmp_path / "out", folder)
    parents = {format_id(document.sample_id): (document, media) for document, media in iter_documents(folder)}
    documents = list(iter_documents(str(tmp_path / "out")))
    assert len(documents) == len(rows) == 20
    for document, media in documents:
        row = rows[document.metadata["source"]]
        assert (row["status"], row["sample_id"]) == ("kept", document.sample_id)
        assert [(part.kind, part.loss) for part in document.segments] == [
            ("text", False),
            ("text", True),
            ("image", True),
        ]
        scene = sample_scene(0, int(row["source"].split("#")[1]))
        solved = riddle(truth_of(scene), 0, row["parent"])
        assert texts(document) == [row["instruction"], row["reasoning"]] == list(solved)
        (parent,) = document.metadata["parents"]
        assert [*media.values()] == [*parents[parent][1].values()], "the original bytes"
        assert document.origins == (row["parent"],), "held out with its picture"
    assert Output(str(tmp_path / "out")).pictures().keys() == {"documents", "funnel"}


def test_nobody_knows_why_a_picture_without_truth_was_drawn(tmp_path: Path) -> None:
    rows = written(tmp_path / "out", captioned(tmp_path / "in", 3, told=False))
    assert {row["reason"] for row in rows.values()} == {"no_answer"}
    assert not list(iter_documents(str(tmp_path / "out")))


@pytest.mark.integration
def test_a_larger_share_only_adds_pictures(tmp_path: Path) -> None:
    folder = captioned(tmp_path / "in", 12)
    chosen = []
    for share in (0.0, 0.3, 0.6, 1.0):
        rows = written(tmp_path / str(share), folder, share=share)
        assert {row["reason"] for row in rows.values()} <= {None, "not_chosen"}
        chosen.append({source for source, row in rows.items() if row["status"] == "kept"})
    assert chosen[0] < chosen[1] < chosen[2] < chosen[3]
    assert (len(chosen[0]), len(chosen[3])) == (0, 12)


ANSWERS: dict[str, tuple[Answer, str | None]] = {
    "good": ({"instruction": INSTRUCTION, "reasoning": REASONING}, None),
    "no reasoning": ({"instruction": INSTRUCTION}, "vlm_malformed"),
    "empty": ({"instruction": INSTRUCTION, "reasoning": " \n"}, "vlm_malformed"),
    "hardly any": ({"instruction": INSTRUCTION, "reasoning": "A panda."}, "no_reasoning"),
    "the instruction": ({"instruction": INSTRUCTION, "reasoning": INSTRUCTION.upper()}, "only_repeats"),
    "endless": ({"instruction": INSTRUCTION, "reasoning": " ".join(map(str, range(200)))}, "reasoning_long"),
    "in circles": ({"instruction": INSTRUCTION, "reasoning": REASONING * 9}, "vlm_malformed"),
    "refused": (Message(refusal="I cannot help with that."), "vlm_refused"),
}


@pytest.mark.integration
def test_a_models_answers_are_kept_or_have_a_reason(tmp_path: Path) -> None:
    folder = captioned(tmp_path / "in", len(ANSWERS))
    pictures = {document.metadata["source"]: media for document, media in iter_documents(folder)}
    captions = [texts(document)[0] for document, _ in iter_documents(folder)]
    said = dict(zip(captions, ANSWERS.values(), strict=True))

    def answer(seen: Seen) -> Answer:
        assert len(seen.pictures) == 1
        return next(said[caption][0] for caption in captions if f"\n{caption}\n" in seen.text)

    with VlmServer(answer) as server:
        rows = written(tmp_path / "out", folder, server.settings(attempts=1), max_reasoning=500)
    found = [rows[source]["reason"] for source in pictures]
    assert found == [reason for _, reason in ANSWERS.values()]
    ((document, media),) = iter_documents(str(tmp_path / "out"))
    assert texts(document) == [INSTRUCTION, REASONING]
    assert [*media.values()] == [*pictures[document.metadata["source"]].values()]


@pytest.mark.parametrize("told", [True, False])
def test_a_model_is_asked_whether_or_not_a_picture_has_a_truth(tmp_path: Path, told: bool) -> None:
    folder = captioned(tmp_path / "in", 2, told)
    with VlmServer(lambda _: {"instruction": INSTRUCTION, "reasoning": REASONING}) as server:
        rows = written(tmp_path / "out", folder, server.settings())
    assert {row["instruction"] for row in rows.values()} == {INSTRUCTION}


def test_the_picture_keeps_its_size(tmp_path: Path) -> None:
    written(tmp_path / "out", captioned(tmp_path / "in", 1))
    ((document, _),) = iter_documents(str(tmp_path / "out"))
    picture = document.segments[-1]
    assert isinstance(picture, ImageSegment)
    assert (picture.width, picture.height) == (64, 64)
