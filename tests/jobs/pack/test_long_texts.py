"""Long texts are cut at their best breaks, lose nothing, and stay one record for splits and takedowns."""

from __future__ import annotations

import random
from collections import defaultdict
from itertools import accumulate, pairwise
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tests.jobs.pack import conftest

from nextscale.assets.lineage.forget import contains_any
from nextscale.assets.pack.packing import HELD_OUT_APART, LIMITS, NOTHING_LOST
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import read_table
from nextscale.infra.outputs.piece_ids import get_curated_id
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.formats.schemas import DocumentTokens, SegmentTokens, from_row
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.pack.long_texts import TextCutter, cut_text, load_decoder
from nextscale.jobs.pack.run import run
from nextscale.jobs.pack.settings import Packing, PackSettings
from nextscale.model.exports.text_loading import load_text

TEXT = load_text("builtin")
PARTS = ["a red kite", " ", ". ", "\n", "\n\n", "\r\n", "    x = f(y)", "风筝", "。", "🪁", "é", '?" ']
DIALOGUE = 999


def cut(text, size):
    ids = TEXT.encode(text)
    ends = [0, *accumulate(cut_text(ids, size, load_decoder("builtin")))]
    assert all(0 < end - start <= size for start, end in pairwise(ends))
    return [TEXT.decode(ids[start:end]) for start, end in pairwise(ends)]


@settings(derandomize=True, max_examples=60, deadline=None)
@given(st.lists(st.sampled_from(PARTS), min_size=1, max_size=150).map("".join), st.integers(8, 80))
def test_the_pieces_are_the_text_byte_for_byte(text, size):
    assert "".join(cut(text, size)) == text


def test_control_slices_of_equal_length_break_characters():
    ids = TEXT.encode(text := "风筝🪁" * 20)
    assert "".join(TEXT.decode(ids[at : at + 16]) for at in range(0, len(ids), 16)) != text


@pytest.mark.parametrize(
    ("unit", "end"),
    [
        ("A kite. It is\nred. It flies.\n\n", "\n\n"),
        ("A red kite flies\nover a hill. ", "hill."),
        ("A red kite flies\nover a hill.\n", "hill.\n"),
        ("风筝很高，天很蓝。", "。"),
        ("kite.fly(a, b)\n", ")\n"),
        ("zigzagging ", "zigzagging"),
    ],
)
def test_a_cut_is_at_the_best_break(unit, end):
    *pieces, _ = cut(unit * 80, 100)
    assert len(pieces) > 1
    assert all(piece.endswith(end) for piece in pieces), pieces


def test_a_run_of_replacement_characters_is_cut_too():
    ids = TEXT.encode("\ufffd" * 200)
    assert sum(cut_text(ids, 64, load_decoder("builtin"))) == len(ids)


def make_text(sample_id):
    rng = random.Random(sample_id)
    return "".join(f"{rng.choice(PARTS)}{rng.randrange(999)}" for _ in range(rng.choice((3, 30, 150))))


@pytest.fixture
def pack(write_tokens, tokenizer, tmp_path, monkeypatch):
    """`pack(name, forgotten, **packing)` packs 30 texts and one long dialogue, and returns the output."""

    def document(sample_id, family):
        ids = np.array(TEXT.encode(make_text(sample_id)), np.uint32)
        turns = [(False, np.resize(ids, 200))] * (sample_id == DIALOGUE) + [(True, ids)]
        segments = tuple(SegmentTokens("text", *turn) for turn in turns)
        return DocumentTokens(sample_id, family, segments), sum(len(one.ids) for one in segments)

    monkeypatch.setattr(conftest, "document", document)
    for name in ("pack_fill", "packer_bars"):
        monkeypatch.setattr(f"nextscale.jobs.pack.run.{name}", lambda *_: b"")
    folder = write_tokens("all", [range(20), [*range(20, 30), DIALOGUE]], "text", None)

    def do(name, forgotten=(), **packing):
        own = PackSettings(
            stage_name="a",
            mixture={"text": 1},
            packing=Packing(**{"max_tokens": 128, "held_out": 0.3} | packing),
            model=Model(preset="tiny"),
            forgotten=forgotten,
        )
        inputs, output = {"tokens/text": [folder], "tokenizer/joint": [tokenizer]}, str(tmp_path / name)
        spec = JobSpec(asset="packs/a", fingerprint="f", seed=0, inputs=inputs, output=output, settings=own)
        manifest = run(spec, SilentReporter())
        return SimpleNamespace(folder=output, manifest=manifest, settings=own, handed_on=lambda: 31)

    return do


def list_files(output, held_out):
    return list(map(str, Path(output.folder).glob(f"data/{'held-out' if held_out else 'packs'}-*.parquet")))


def read_documents(file):
    return [row for pack in read_table(file).to_pylist() for row in pack["documents"]]


def read_pieces(output):
    """Return the decoded pieces in the packs, by sample id and by whether they are held out."""
    found = defaultdict(list)
    for held_out in (False, True):
        for row in (row for file in list_files(output, held_out) for row in read_documents(file)):
            found[get_curated_id(row), held_out].append(TEXT.decode(from_row(row).segments[0].ids.tolist()))
    return found


def list_whole_texts(output):
    """Return the ids of the texts that one side of the split has in full."""
    return sorted(
        id_
        for (id_, _), pieces in read_pieces(output).items()
        if "".join(sorted(pieces, key=make_text(id_).rindex)) == make_text(id_)
    )


@pytest.mark.parametrize(
    "packing", [{}, {"oversize": "alone"}, {"packer": "fixed_length"}, {"fill": 0.5}, {"min_held_out": 12}]
)
def test_every_text_is_whole_on_one_side(pack, packing):
    output = pack("out", **packing)
    counts, metadata = output.manifest.counts, output.manifest.metadata
    assert list_whole_texts(output) == list(range(30))
    assert {held_out for (_, held_out), some in read_pieces(output).items() if len(some) > 1} == {False, True}
    assert counts.rejected.keys() == {"held_out", "over_token_cap"}
    assert counts.rejected["over_token_cap"] == 1, "the dialogue is not cut"
    assert counts.total == 31 - metadata["cut_texts"] + metadata["text_pieces"]
    ids = [row["sample_id"] for file in list_files(output, False) for row in read_documents(file)]
    assert len(set(ids)) == len(ids)
    for check in (NOTHING_LOST, HELD_OUT_APART, LIMITS):
        assert (verdict := check.run(output)).passed, verdict


def test_control_without_the_cut_texts_are_missing(pack, monkeypatch):
    monkeypatch.setattr(TextCutter, "for_stage", lambda *_: None)
    assert len(list_whole_texts(pack("out"))) < 20


def test_a_takedown_removes_every_piece(pack):
    before = read_pieces(first := pack("before"))
    key = max(before, key=lambda key: len(before[key]))
    after = pack("after", forgotten=(key[0],))
    rows = read_table(str(Path(after.folder, "data/catalogue-00000.parquet"))).to_pylist()
    numbers = [(row["piece"], row["reason"]) for row in rows if row["sample_id"] == key[0]]
    assert numbers == [(number, "forgotten") for number, _ in enumerate(before.pop(key), 1)]
    assert read_pieces(after) == before
    ids = pa.array([key[0]], pa.uint64())
    assert [contains_any(*list_files(one, key[1]), ids) for one in (first, after)] == [True, False]
