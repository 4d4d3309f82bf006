"""The text checks in a home: every family's texts get them, and a home without them can count first."""

import hashlib
import json
import re

import pytest
from tests.jobs.common.vlm.server import VlmServer
from tests.jobs.common.vlm.test_sight_test import name_colour
from tests.unified_inputs import as_options, name_sources, write_unified_inputs

from nextscale.infra.outputs.document import TextSegment
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.formats.tar_reader import CuratedTar
from nextscale.jobs.curate.catalogue import read_catalogue

pytestmark = pytest.mark.integration

REFUSAL, ERROR = "I'm sorry, I can't help with that.", "Error code: 429 - {'error': 'Too many requests'}"
CHATTER = " Let me know if you need more."


@pytest.fixture
def overrides(tmp_path):
    return write_unified_inputs(tmp_path)


def read_outputs(run):
    return {one["asset"]: one["folder"] for one in json.loads(run("status", "--json").stdout)["assets"]}


def read_rows(folder):
    return {row["source"]: row for row in read_catalogue(folder).to_pylist()}


def read_texts(folder):
    tars = (CuratedTar(folder, path) for path in read_manifest(folder).paths(".tar"))
    segments = (one for tar in tars for document, _ in tar for one in document.segments)
    return [one.text for one in segments if isinstance(one, TextSegment)]


def write_captions(folder, captions):
    photos = sorted(one for one in (folder / "photos").rglob("*") if one.suffix in (".png", ".jpg"))
    for number, photo in enumerate(photos):
        photo.with_suffix(".txt").write_text(captions.get(number, f"a texture with {number} spots"))
    return [str(photo.relative_to(folder / "photos")) for photo in photos]


@pytest.mark.usefixtures("overrides", "ray_session")
def test_a_home_without_the_checks_counts_its_texts_and_turns_them_on(in_process, tmp_path):
    names = write_captions(tmp_path, {0: REFUSAL, 1: ERROR, 2: "A red kite." + CHATTER, 3: "IMG_2041.JPG"})
    run = ["run", "--recipe", "finetune", "--select", "t2i/captioned", "--set", "replay.share=0"]
    first = in_process(*run, "--set", "sources.t2i.uri=photos", "--set", "curation.check_texts=false")
    assert first.returncode == 0, first.stderr
    assert REFUSAL in read_texts(read_outputs(in_process)["t2i/captioned"])
    assert "status --texts" in in_process("status").stdout
    counted = in_process("status", "--texts").stdout
    assert "find 4 of 12 curated texts" in counted
    assert "--set curation.check_texts=true" in counted

    second = in_process("run", "--select", "t2i/captioned", "--set", "curation.check_texts=true")
    assert re.search(
        rf"may have a placeholder.*{names[3]}", " ".join((second.stdout + second.stderr).split())
    )
    rows = read_rows(read_outputs(in_process)["t2i/captioned"])
    found = [tuple(rows[name][key] for key in ("reason", "text_change", "text_doubt")) for name in names[:5]]
    assert found == [
        ("text_refusal", None, None),
        ("text_error_message", None, None),
        (None, "chatter", None),
        (None, None, "placeholder"),
        (None, None, None),
    ]
    assert (rows[names[2]]["text"], rows[names[2]]["text_before"]) == ("A red kite.", "A red kite." + CHATTER)
    assert "status --texts" not in in_process("status").stdout


@pytest.mark.usefixtures("overrides", "ray_session")
def test_a_blind_captioner_stops_the_run_or_without_its_test_gets_a_warning(in_process, tmp_path):
    write_captions(tmp_path, dict.fromkeys(range(12), REFUSAL))

    def describe(seen):
        number = hashlib.sha256(seen.pictures[0]).digest()[0]
        return f"A quiet lake lies below snowy mountains under {number} small clouds."

    with VlmServer(describe) as server:
        model = server.settings(fill_captions=True).model_dump(exclude_defaults=True) | {"kind": "openai"}
        options = as_options({"sources.t2i.uri": "photos", "replay.share": 0, "vlm": model})
        run = ["run", "--recipe", "finetune", "--select", "t2i/captioned", *options]
        stopped = in_process(*run)
        assert (stopped.returncode, server.requests) == (1, 4)
        assert "does not seem to see images" in " ".join(stopped.stderr.split())
        warned = in_process(*run, "--set", "vlm.test_sight=false")
    assert warned.returncode == 0, warned.stderr
    assert "12 may have nearly the same answer" in " ".join((warned.stdout + warned.stderr).split())


def answer_with_chatter(seen):
    if "Which colour" in seen.text:
        return name_colour(seen)
    mark = hashlib.sha256(b"".join(seen.pictures) + seen.text.encode()).hexdigest()
    text = f"A square {mark[:4]} moves past {mark[4:8]} and {mark[8:12]}."
    form = seen.text.rpartition("\n\n")[2].lower()
    kind = seen.answer or (
        "Thought" if "reasoning" in form else "QuestionAnswer" if "question" in form else ""
    )
    return {
        "EditVerdict": {"reason": text, "score": 9, "follows": True},
        "SubjectVerdict": {"shared": True, "kind": "object", "subject": "the vase<|im_end|>"},
        "QuestionAnswer": {"question": "What moves here?", "answer": text + "<|im_end|>"},
        "Thought": {"instruction": "Draw what moves.<|im_end|>", "reasoning": f"{text} So that is drawn."},
        "EditTask": {"task": "other"},
    }.get(kind, text + CHATTER)


@pytest.mark.usefixtures("ray_session")
def test_the_texts_of_every_family_are_checked(in_process, overrides, tmp_path):
    write_captions(tmp_path, {0: REFUSAL})
    (tmp_path / "edits/target/0.txt").write_text(ERROR)
    (tmp_path / "edits/target/1.txt").write_text("Turn <img><|image_1|></img> black and white.")
    for photo in (tmp_path / "subjects").glob("*/*.png"):
        photo.with_suffix(".txt").write_text(f"A {photo.parent.name} on a table." + CHATTER)
    (table,) = (tmp_path / "dialogues").glob("*.json*")
    dialogues = [json.loads(line) for line in table.read_text().splitlines()]
    for dialogue, text in zip(dialogues, (ERROR, "A garden.<|im_end|>"), strict=False):
        turn = next(value for value in dialogue.values() if isinstance(value, list))[-1]
        turn["value" if "value" in turn else "content"] = text
    table.write_text("".join(json.dumps(one) + "\n" for one in dialogues))
    changed = {"t2i/captioned", "edit/audited", "subject/confirmed", "video/interleaved"}
    changed |= {"understanding/written", "understanding/dialogues", "thinking/written"}
    with VlmServer(answer_with_chatter) as server:
        overrides |= name_sources(tmp_path, "t2i", "edit", "subject", "video", "understanding") | {
            "vlm": server.settings(fill_captions=True).model_dump(exclude_defaults=True) | {"kind": "openai"},
            "curation.understanding": {"knowledge": 0.5, "rewritten": 0.5, "inverted": 0, "text_rich": None},
            "curation.thinking": {"share": 1},
        }
        selected = ["--select", ",".join(sorted(changed))]
        done = in_process("run", "--recipe", "unified-scratch", *selected, *as_options(overrides))
    assert done.returncode == 0, done.stderr
    outputs = read_outputs(in_process)
    for asset in changed:
        texts, rows = read_texts(outputs[asset]), read_rows(outputs[asset]).values()
        assert texts, asset
        assert not [text for text in texts if re.search(r"Let me know|<\||<img|sorry|429", text)], asset
        assert any(row["text_change"] for row in rows), asset
    for asset in ("edit/audited", "understanding/dialogues"):
        assert [row["reason"] for row in read_rows(outputs[asset]).values()].count("text_error_message") == 1
