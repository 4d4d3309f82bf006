"""45 planted groups with copies, damage and strangers: each filter finds what was planted for it."""

from __future__ import annotations

import hashlib
import io
import json
import tarfile
from dataclasses import dataclass, replace
from itertools import combinations
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
from curate.subject.measures import Rates, rates, show
from PIL import Image

from nextscale.infra.files.storage import file_info
from nextscale.infra.outputs.document import ImageSegment
from nextscale.infra.outputs.manifest import Output, read_table
from nextscale.jobs.common.formats.curated_tars import iter_unit
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.common.vlm.settings import SourceText
from nextscale.jobs.curate.catalogue import kept_rows
from nextscale.jobs.curate.pictures.settings import Duplicates, Filters, ScoreSettings
from nextscale.jobs.curate.stages import measure_shard
from nextscale.jobs.curate.subject.candidates import pair_id
from nextscale.jobs.curate.subject.confirm import ConfirmWorker, plan_units
from nextscale.jobs.curate.subject.group import decide_groups
from nextscale.jobs.curate.subject.own import SubjectWords, Told, own_verdict
from nextscale.jobs.curate.subject.score import SCHEMA, measures
from nextscale.jobs.curate.subject.settings import (
    WORDS,
    ConfirmSettings,
    GroupSettings,
    SubjectType,
)
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources import Record
from nextscale.jobs.ingest.sources.settings import FolderSource, OmniCorpusSource
from nextscale.jobs.ingest.sources.shards import Shard

GROUPS = 45
SOURCE = FolderSource(uri="elsewhere")
SETTINGS = GroupSettings(filters=Filters(), duplicates=Duplicates(), max_group=6)

SUBJECTS: list[tuple[str, SubjectType, tuple[str, str, str]]] = [
    ("woman", "human", ("A woman at the sea", "the same woman, laughing", "Two cats and a WOMAN.")),
    ("bear", "animal", ("A brown bear.", "Bears in the snow", "a bear with a ball")),
    ("guitar", "object", ("An old guitar", "guitars on a wall", "He holds a guitar")),
    ("logo", "abstract", ("The logo in blue", "a logo on a wall", "our logos")),
    ("watercolor", "style", ("Hills in watercolor", "a watercolor of rain", "Watercolor, very wet")),
]
STRANGERS = ("The meadow in May", "What a big brown day", "an evening in blue by the sea")


def photo(seed: int) -> Image.Image:
    rng = np.random.default_rng(seed)
    coarse = Image.fromarray(rng.integers(0, 256, (9, 9, 3), np.uint8))
    fine = Image.fromarray(rng.integers(0, 256, (40, 40, 3), np.uint8))
    size = (96, 80)
    return Image.blend(coarse.resize(size, Image.Resampling.BICUBIC), fine.resize(size), 0.2)


def encode(image: Image.Image, name: str = "PNG") -> bytes:
    buffer = io.BytesIO()
    image.save(buffer, name)
    return buffer.getvalue()


def plant(folder: Path, number: int) -> dict[str, str]:
    """One group with its captions; what should become of each picture, by path.

    Three pictures of a subject, a stranger, a copy, a picture that looks the same, a blurred and a damaged
    one; every third group only keeps a picture and its copies, every fifth has four pictures too many.
    """
    first = 20 * number
    captions = SUBJECTS[number % len(SUBJECTS)][2]
    good = {f"a{n}.png": encode(photo(first + n)) for n in range(3 if number % 3 else 1)}
    stranger = {"b.png": encode(photo(first + 3))} if number % 3 else {}
    many = {
        f"e{n}.png": encode(photo(first + 4 + n)) for n in range(0 if number % 5 or not number % 3 else 4)
    }
    blurred = photo(first + 9).resize((4, 4)).resize((256, 256), Image.Resampling.BICUBIC)
    bad = {
        "x0.png": (good["a0.png"], "exact_duplicate"),
        "x1.jpg": (encode(photo(first), "JPEG"), "near_duplicate"),
        "x2.png": (encode(blurred), "blurred"),
        "x3.png": (good["a0.png"][:900], "truncated"),
    }
    names = [*good, *stranger, *many]
    expected = dict.fromkeys(names, "alone" if len(names) == 1 else "kept") | {
        n: r for n, (_, r) in bad.items()
    }
    for name, data in ((good | stranger | many) | {n: d for n, (d, _) in bad.items()}).items():
        (folder / name).write_bytes(data)
    for name, caption in zip(good, captions, strict=False):
        (folder / name).with_suffix(".txt").write_text(caption)
    for name in stranger:
        (folder / name).with_suffix(".txt").write_text(STRANGERS[number % len(STRANGERS)])
    return {f"{folder.name}/{name}": fate for name, fate in expected.items()}


@dataclass(frozen=True)
class Planted:
    """The scores of all groups, and the fate that was planted for each picture by path."""

    source: FolderSource
    scores: pa.Table
    expected: dict[str, str]


@pytest.fixture(scope="module")
def planted(tmp_path_factory: pytest.TempPathFactory) -> Planted:
    folder = tmp_path_factory.mktemp("groups")
    expected: dict[str, str] = {}
    for number in range(GROUPS):
        (folder / f"{number:02d}").mkdir()
        expected |= plant(folder / f"{number:02d}", number)
    source = FolderSource(uri=str(folder), shard_records=64)
    settings = ScoreSettings(source=source, max_bytes=10**6, max_pixels=10**6)
    output = Output(str(tmp_path_factory.mktemp("scored")))
    receipts = [
        measure_shard(Unit(s.name, s), output, measures(settings), "session")
        for s in list_shards("subject", source)
    ]
    assert len(receipts) > 3, "groups go over the borders of shards"
    tables = [read_table(f"{output.uri}/{file.path}") for receipt in receipts for file in receipt.files]
    return Planted(source, pa.concat_tables(tables).sort_by("source"), expected)


def fates(scores: pa.Table, settings: GroupSettings) -> dict[str, str]:
    decided = decide_groups(scores.filter(scores["reason"].is_null()), settings)
    rows = [*decided.to_pylist(), *scores.filter(scores["reason"].is_valid()).to_pylist()]
    return {row["source"]: row["reason"] or "kept" for row in rows}


REASONS = ("kept", "exact_duplicate", "near_duplicate", "blurred", "truncated", "alone")


@pytest.mark.integration
def test_each_filter_finds_what_was_planted_for_it(
    planted: Planted, capsys: pytest.CaptureFixture[str]
) -> None:
    scores, expected = planted.scores, planted.expected
    open_ = SETTINGS.model_copy(update={"max_group": 100})
    found = fates(scores, open_)
    measured = {reason: rates(expected, found, reason) for reason in REASONS}
    show(capsys, "groups", measured)
    assert all(one.good for one in measured.values())
    # The same measure finds filters that were turned off, and copies that are looked for by their names.
    loose = Filters(min_entropy=0, min_sharpness=0, max_border=1, max_frame=1)
    off = fates(scores, open_.model_copy(update={"filters": loose}))
    assert rates(expected, off, "blurred") == Rates(0, 0)
    renamed = scores.set_column(
        scores.schema.get_field_index("group"), "group", pa.array([str(n) for n in range(len(scores))])
    )
    assert rates(expected, fates(renamed, open_), "exact_duplicate") == Rates(0, 0)


@pytest.mark.integration
def test_large_groups_keep_their_images_and_are_marked(planted: Planted) -> None:
    scores, expected = planted.scores, planted.expected
    assert fates(scores, SETTINGS) == expected
    decided = kept_rows(decide_groups(scores.filter(scores["reason"].is_null()), SETTINGS))
    assert set(decided.filter(decided["in_large_group"])["group"].to_pylist()) == {
        source.rpartition("/")[0] for source in expected if source.endswith("e3.png")
    }


@pytest.mark.integration
def test_the_order_of_records_changes_no_decision(planted: Planted) -> None:
    scores = planted.scores
    order = np.random.default_rng(0).permutation(len(scores))
    assert fates(scores.take(pa.array(order)), SETTINGS) == fates(scores, SETTINGS)


def test_a_picture_in_two_groups_is_two_records_and_one_in_none_is_rejected() -> None:
    settings = ScoreSettings(source=SOURCE, max_bytes=10**6, max_pixels=10**6)
    records = [Record(f"{n}#1", encode(photo(0)), "a dog", group=group) for n, group in enumerate("ab")]
    records.append(replace(records[0], source="2#1", group=None))
    row, shard = measures(settings).row, Shard("000000", ())
    rows = [row(record, shard) for record in records]
    assert [row["reason"] for row in rows] == [None, None, "no_group"]
    assert [row["group"] for row in rows] == ["a", "b", None]
    decided = decide_groups(pa.Table.from_pylist(rows[:2], schema=SCHEMA), SETTINGS)
    assert decided["reason"].to_pylist() == ["alone", "alone"]


def test_the_fetched_pictures_of_a_page_are_a_group(tmp_path: Path) -> None:
    with tarfile.open(tmp_path / "0.tar", "w") as tar:
        for number, page in enumerate("aab"):
            told = json.dumps({"source": f"{page}/{number}", "caption": "a dog", "group": page}).encode()
            for suffix, data in (("json", told), ("png", encode(photo(number)))):
                header = tarfile.TarInfo(f"{number:09d}.{suffix}")
                header.size = len(data)
                tar.addfile(header, io.BytesIO(data))
    shard = Shard("000000", (file_info(str(tmp_path / "0.tar")),))
    settings = ScoreSettings(source=OmniCorpusSource(uri="x"), max_bytes=10**6, max_pixels=10**6)
    output = Output(str(tmp_path / "out"))
    (entry,) = measure_shard(Unit("000000", shard), output, measures(settings), "session").files
    decided = decide_groups(read_table(f"{output.uri}/{entry.path}"), SETTINGS).to_pylist()
    assert [(row["group"], row["reason"]) for row in decided] == [("a", None), ("a", None), ("b", "alone")]


@pytest.mark.integration
def test_captions_tell_which_pairs_share_a_subject(
    planted: Planted, capsys: pytest.CaptureFixture[str]
) -> None:
    scores, expected = planted.scores, planted.expected
    told = {
        row["source"]: Told(b"", 1, row["caption"], row["truth"], row["group"])
        for row in scores.to_pylist()
        if expected[row["source"]] == "kept" and row["caption"]
    }
    truth: dict[tuple[str, str], str] = {}
    found: dict[tuple[str, str], str] = {}
    words = SubjectWords(WORDS)
    for pair in combinations(sorted(told), 2):
        if told[pair[0]].group != told[pair[1]].group:
            continue
        own = own_verdict(told[pair[0]], told[pair[1]], words)
        subject, kind, _ = SUBJECTS[int(told[pair[0]].group[-2:]) % len(SUBJECTS)]
        shares = not any(source.endswith("/b.png") for source in pair)
        truth[pair] = f"{kind}: {subject}" if shares else "nothing"
        found[pair] = f"{own.verdict.kind}: {own.verdict.subject}" if own.verdict.shared else "nothing"
        assert own.reason == (None if own.verdict.shared else "dissimilar_captions")
    measured = {outcome: rates(truth, found, outcome) for outcome in sorted(set(truth.values()))}
    show(capsys, "captions", measured)
    assert all(one.good for one in measured.values())
    assert not rates(truth, dict.fromkeys(truth, "nothing"), "nothing").good


@pytest.mark.integration
def test_pairs_whose_pictures_lie_in_two_shards_are_published(planted: Planted, tmp_path: Path) -> None:
    usable = planted.scores.filter(planted.scores["reason"].is_null())
    decided = decide_groups(usable, SETTINGS)
    by_group: dict[str, list[dict[str, Any]]] = {}
    for row in kept_rows(decided).to_pylist():
        by_group.setdefault(row["group"], []).append(row)
    members = [pair for rows in by_group.values() for pair in combinations(rows, 2)]
    pairs = [
        {
            "sample_id": pair_id(one["sha256"], other["sha256"]),
            "source": f"{one['source']} + {other['source']}",
            "group": one["group"],
            "reference": one["source"],
            "target": other["source"],
        }
        for one, other in members
        if one["shard"] != other["shard"]
    ]
    assert len(pairs) > 3
    units = plan_units(pairs, decided, list_shards("subject", planted.source), 10**6)
    settings = ConfirmSettings(source=planted.source, vlm=SourceText(), words=WORDS)
    worker = ConfirmWorker(Output(str(tmp_path)), settings, None)
    files = [file.path for unit in units for file in worker(unit).files if file.path.endswith(".tar")]
    documents = [pair for path in files for pair in iter_unit(str(tmp_path), path)]
    assert {document.sample_id for document, _ in documents} <= {row["sample_id"] for row in pairs}
    assert documents
    for document, media in documents:
        assert {hashlib.sha256(data).hexdigest() for data in media.values()} == {
            segment.sha256 for segment in document.segments if isinstance(segment, ImageSegment)
        }
