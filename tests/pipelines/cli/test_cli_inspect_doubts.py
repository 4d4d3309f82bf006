"""`inspect` says what it has guessed, finds datasets on the Hub, and reads other trainers' tables."""

import json
import re
import shlex
import time

import pytest
from tests.jobs.ingest.sources.listed_files import lines, put
from tests.jobs.ingest.sources.split_layouts import card, image, parquet, table
from tests.jobs.ingest.sources.test_splits import images
from tests.stand_in_stores import COMMIT, stand_in_stores

ORDER = "add a red ball"
AB = images("a.png", "b.png", "c.png")


@pytest.fixture
def inspect(in_process, tmp_path):
    def run(files, *options, uri="set"):
        put(tmp_path / "set", files)
        done = in_process("inspect", uri, *options, "--json")
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    return run


def usable(seen):
    return [one["caption"] for one in seen["examples"] if not one["problem"]]


def chat(question, answer, **more):
    return {
        "messages": [{"role": "user", "content": question}, {"role": "assistant", "content": answer}],
        **more,
    }


@pytest.mark.parametrize("column", ["edit_image", "kontext_images", "source"])
def test_a_guessed_direction_comes_with_an_option_that_swaps_it(inspect, column):
    files = AB | {"metadata.csv": table([{"image": "b.png", "prompt": ORDER, column: "a.png"}])}
    seen = inspect(files, "--family", "edit")
    assert [seen["source"]["columns"][role] for role in ("before", "after")] == [column, "image"]
    (guess,) = seen["guesses"]
    swapped = inspect({}, "--family", "edit", *shlex.split(guess.partition("To swap them: ")[2]))
    assert [swapped["source"]["columns"][role] for role in ("before", "after")] == ["image", column]
    assert swapped["guesses"] == []


def test_the_direction_of_folders_is_a_guess_and_that_of_a_preset_is_not(inspect, in_process, tmp_path):
    pairs = images(*(f"{split}/{side}/1.png" for split in ("train", "val") for side in ("before", "after")))
    seen = inspect(pairs)
    assert (seen["source"]["inputs"], seen["records"], len(seen["splits"])) == ("before", 2, 2)
    assert "To swap them: --set inputs=after --set outputs=before" in in_process("inspect", "set").stdout
    row = {"source_img": image(0), "target_img": image(1), "instruction": ORDER, "img_id": "1"}
    put(tmp_path / "brush", {"a.parquet": parquet([row])})
    assert inspect({}, uri="brush")["guesses"] == []


@pytest.mark.parametrize("step", [1, -1])
def test_rows_may_have_one_control_or_several(inspect, step):
    one = {"image_path": "a.png", "control_path": "b.png", "caption": ORDER}
    two = {"image_path": "a.png", "control_path_0": "b.png", "control_path_1": "c.png", "caption": ORDER}
    seen = inspect(AB | {"data.jsonl": lines([one, two][::step])}, "--family", "edit")
    assert [example["about"].count("x") for example in seen["examples"]] == [2, 3][::step]


@pytest.mark.parametrize(
    "columns",
    [
        {"choices": ["a kite", "a boat"], "answer": 1},
        {"options": "['a kite', 'a boat']", "answer": "(B)"},
        {"choices": ["a kite", "a boat"], "correct_choice_idx": 1},
        {"choices": ["a kite", "a boat"], "answer": "a boat"},
        {"A": "a kite", "B": "a boat", "C": None, "answer": "B"},
    ],
)
def test_a_multiple_choice_answer_is_read_as_its_text(inspect, columns):
    seen = inspect({"a.parquet": parquet([{"image": image(0), "question": "Which?"} | columns])})
    assert usable(seen) == ["user: <image> Which? A. a kite B. a boat assistant: a boat"]


def test_an_answer_outside_the_choices_is_rejected(inspect):
    rows = [{"image": image(0), "question": "Which?", "choices": ["a", "b"], "answer": n} for n in (2, -1)]
    assert inspect({"a.parquet": parquet(rows)})["problems"] == {"no_dialogue": 2}


def test_one_visual_table_is_found_among_many_text_tables(inspect):
    texts = {f"sums{n}.json": json.dumps([chat(f"After {n}?", "More. " * 300)]) for n in range(30)}
    visual = {"sums1x.json": json.dumps([chat("<image>What flies?", "A kite.", images=["a.png"])])}
    seen = inspect(AB | texts | visual, "--family", "understanding")
    assert (seen["source"]["include"], seen["records"]) == (["sums1x.json"], 1)
    assert usable(seen) == ["user: <image>What flies? assistant: A kite."]


@pytest.mark.parametrize("write", [lines, parquet])
@pytest.mark.parametrize(
    "bad",
    [
        chat("What flies?", "A kite.", images=["a.png"]),
        chat("<image>What flies?", "A kite."),
        chat("Who speaks?", "Ann.", audios=["a.wav"]),
        chat("Two and one?", "Nine.", label=False),
        chat("Two and one?", "Nine.", kto_tag=False),
    ],
)
def test_a_text_dialogue_loses_no_media_and_has_no_bad_answer(inspect, bad, write):
    good = dict.fromkeys(bad) | chat("Is <image> an SVG tag?", "Yes.")
    name = "a.jsonl" if write is lines else "a.parquet"
    seen = inspect({name: write([good, bad])}, "--family", "text", "--kind", "messages")
    assert (len(usable(seen)), seen["problems"]) == (1, {"no_dialogue": 1})


def test_parts_may_keep_their_content_under_value(inspect):
    question = [{"type": "image_url", "value": "a.png"}, {"type": "text", "value": "What flies?"}]
    rows = [chat(question, [{"type": kind, "value": "A kite."}]) for kind in ("text", "tool_call")]
    seen = inspect(AB | {"chats.jsonl": lines(rows)})
    assert usable(seen) == ["user: <image> What flies? assistant: A kite."]
    assert seen["problems"] == {"no_dialogue": 1}


def test_the_spans_of_panda_are_read(inspect):
    spans = [["0:00:00.000", "0:00:02.000"], ["0:00:02.000", "0:00:04.000"]]
    row = {
        "videoID": "abc",
        "url": "u",
        "timestamp": spans,
        "caption": ["one", "two"],
        "matching_score": [1, 1],
    }
    seen = inspect({"clips.csv": table([row]), "abc.mp4": b"video"})
    assert (usable(seen), seen["unused_columns"]) == (["one", "two"], ["matching_score"])


def test_the_publishers_rule_is_proposed_and_other_ratings_are_listed(inspect):
    description = {"item": "a mug", "description_0": "left", "description_1": "right"}
    ratings = dict.fromkeys(("compositeStructure", "objectConsistency", "imageQuality"), 5)
    rows = [
        {"image": image(0), "description": description, "quality_assessment": own, "nsfw": 0, "id": 1}
        for own in (ratings, ratings | {"imageQuality": 4}, None)
    ]
    seen = inspect({"a.parquet": parquet(rows)}, "--set", "margin=0")
    assert (len(seen["source"]["where"]), seen["problems"]) == (3, {"fails_condition": 4})
    assert seen["unused_columns"] == ["nsfw"]


@pytest.fixture
def stores(monkeypatch):
    with stand_in_stores(monkeypatch) as server:
        rows = parquet([{"image": image(0), "caption": "a red square"}])
        names = [
            f"{config}/{split}-0.parquet" for config in ("big", "small") for split in ("train", "dev", "test")
        ]
        configs = ({"config_name": name, "data_dir": name} for name in ("big", "small"))
        server.objects = dict.fromkeys(names, rows) | {"README.md": card(*configs).encode()}
        yield server


@pytest.mark.parametrize(("options", "config"), [((), "big"), (("--set", "config=small"), "small")])
def test_a_name_gives_a_pinned_source_with_its_configuration_and_splits(inspect, stores, options, config):
    seen = inspect({}, *options, uri="we/hub")
    assert seen["source"] == {
        "kind": "parquet",
        "uri": f"hf://datasets/we/hub@{COMMIT}",
        "config": config,
        "splits": {"train": ["train"], "held_out": ["validation"]},
    }
    assert {one["name"].partition("/")[0] for one in seen["examples"]} == {config}


def test_a_local_path_is_not_looked_up_on_the_hub(in_process, stores, tmp_path):
    assert (
        "no such folder, and on the Hugging Face Hub: no such dataset"
        in in_process("inspect", "we/other").stderr
    )
    (tmp_path / "we").mkdir()
    before = stores.requests
    assert (in_process("inspect", "we/hub").returncode, stores.requests) == (1, before)


def test_the_revision_is_resolved_once_for_any_number_of_files(inspect, stores):
    stores.objects = images(*(f"{number}.png" for number in range(50)))
    assert inspect({}, uri="hf://datasets/we/hub")["records"] == 50
    calls = [re.sub(r".*/hub/(\w+).*", r"\1", path) for path in stores.paths if path.startswith("/api/")]
    assert calls.count("revision") == 1
    assert len(calls) <= 3


@pytest.mark.parametrize("request_number", range(4))
def test_a_rate_limit_is_waited_for_as_the_reply_asks(inspect, stores, monkeypatch, request_number):
    waits, stores.limited = [], request_number
    monkeypatch.setattr(time, "sleep", waits.append)
    assert inspect({}, uri="we/hub")["records"] == 3
    assert [wait for wait in waits if wait >= 17] == [18]
