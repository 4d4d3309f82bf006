"""Every preset goes from `inspect` to documents, with the source that `inspect` prints."""

import contextlib
import io
import json
import shlex
import threading
from collections import defaultdict
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import numpy as np
import pytest
from ingest.sources.listed_files import lines, put
from PIL import Image
from published_layouts import LAYOUTS, QUESTION, Material, instruction
from support import iter_documents
from tests.pipelines.inbox import add_images
from tests.unfitted import begin

import nextscale
from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.pack.contents import draw_fractions
from nextscale.pipelines.cli.inspect import inspect
from nextscale.pipelines.workspace.home import Workspace

M = Material()
STAGES = ("edit/audited", "subject/confirmed", "understanding/dialogues", "video/interleaved")
KEEP_ALL = (
    "curation.edit={}",
    "curation.understanding={text_rich: null}",
    "curation.subject={min_similarity: -1, max_similarity: 1, filters: {min_side: 32}}",
    "curation.video={filters: {min_side: 32, max_looks_rank: 1, max_clarity_rank: 1}, classes: {}}",
)


class Files(SimpleHTTPRequestHandler):
    def log_message(self, *_):
        pass


def inspected(folder):
    with contextlib.redirect_stdout(io.StringIO()) as out:
        inspect(str(folder), as_json=True)
    return json.loads(out.getvalue())


@pytest.fixture(scope="module")
def written(tmp_path_factory):
    """The folder of all datasets, while their images are served, and what `inspect` says about each."""
    root = tmp_path_factory.mktemp("published")
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(Files, directory=root / "web")) as server:
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True).start()
        results = {}
        for write in (write for writers in LAYOUTS.values() for write in writers):
            (root / write.__name__).mkdir()
            write(root / write.__name__, Material(server=f"http://127.0.0.1:{server.server_port}"))
            results[write.__name__] = inspected(root / write.__name__)
        yield root, results
        server.shutdown()


def write_mapped_spans(folder):
    """Write two spans of one video and a span of another, and return their source of `kind: table`."""
    spans = [("a.mp4", 0, 9), ("a.mp4", 3, 10), ("b.mp4", 0, 11)]
    rows = [{"file": name, "from": start, "to": start + 3, "says": M.caption(n)} for name, start, n in spans]
    put(folder, {"a.mp4": M.shots([9, 10]), "b.mp4": M.shots([11]), "spans.jsonl": lines(rows)})
    columns = {"video": "file", "start": "from", "end": "to", "caption": "says"}
    return {"kind": "table", "uri": str(folder), "columns": columns}


@pytest.fixture(scope="module")
def project(ray_session, written):
    """A home in which every family reads a mix of the printed sources."""
    root, results = written
    add_images(root / "inbox", 0, 1)
    settings = [f"sources.t2i.uri={root / 'inbox'}", "replay=null", "metrics=null", *KEEP_ALL]
    for family, writers in LAYOUTS.items():
        parts = {write.__name__: dict(results[write.__name__]["source"]) for write in writers}
        for part in (part for part in parts.values() if "fetch" in part):
            part["fetch"] = {"private_addresses": True}
        if family == "video":
            parts["mapped_spans"] = write_mapped_spans(root / "mapped_spans")
        settings.append(f"sources.{family}={json.dumps({'kind': 'mix', 'parts': parts})}")
    project = begin(str(root / "home"), "finetune", settings).project()
    assert not nextscale.Project(home=str(root / "home")).build(list(STAGES)).broken
    return project


@pytest.fixture(scope="module")
def documents(project):
    """The documents of each dataset in source order, each with its segments as texts and pixels."""
    found = defaultdict(list)
    places = Workspace(project.home, project.recipe).places()
    for place in (one for one in places if one.asset.key in STAGES):
        for document, media in iter_documents(place.folder):
            content = [
                one.text if one.kind == "text" else pixels(Image.open(io.BytesIO(media[one.member])))
                for one in document.segments
            ]
            found[document.metadata["source"].partition("/")[0]].append((document, content))
    return {name: sorted(own, key=lambda one: one[0].metadata["source"]) for name, own in found.items()}


def pixels(image):
    return image.size, image.convert("RGB").tobytes()


def contents(documents, name):
    return [content for _, content in documents[name]]


@pytest.mark.integration
@pytest.mark.parametrize(
    ("family", "name"), [(family, write.__name__) for family, own in LAYOUTS.items() for write in own]
)
def test_inspect_finds_the_family_and_a_text_for_every_record(written, family, name):
    result = written[1][name]
    assert (result["family"], result["problems"], result["files"]["warning"]) == (family, {}, None)
    assert result["captioned"] == result["sampled"] > 0
    assert f"sources.{family}=" in result["command"]


@pytest.mark.parametrize("name", ["magicbrush", "cauldron"])
def test_the_printed_training_command_reaches_packs(ray_session, written, tmp_path, name):
    result = written[1][name]
    _, _, _, recipe, *options = shlex.split(result["training_command"])
    project = nextscale.Project(recipe, str(tmp_path), [*options[1::2], "replay=null"])
    made = project.build("packs/*,cards/*,evaluation/tokenizer")
    assert made.warnings == []
    assert [one.counts.kept for one in made.outputs if one.asset == "packs/finetune"] == [result["records"]]


@pytest.mark.parametrize(("name", "first"), [("instructpix2pix", 0), ("omniedit", 40), ("edits_by_url", 100)])
def test_edits(documents, name, first):
    expected = [[pixels(M.photo(first + n)), instruction(n), pixels(M.edited(first + n))] for n in range(4)]
    assert contents(documents, name) == expected


def test_an_edit_whose_download_fails_is_rejected_with_its_reason(project):
    (place,) = (one for one in Workspace(project.home, project.recipe).places() if one.asset.key == STAGES[0])
    rows = [row for row in read_catalogue(place.folder).to_pylist() if row["status"] != "kept"]
    assert [(row["source"].partition("/")[0], row["stage"], row["reason"]) for row in rows] == [
        ("edits_by_url", "fetched", "gone")
    ]


def test_several_inputs(documents):
    assert contents(documents, "several_inputs") == [
        [pixels(M.photo(60 + n)), pixels(M.photo(80 + n)), instruction(n), pixels(M.edited(60 + n))]
        for n in range(4)
    ]


def test_the_turns_of_magicbrush_are_held_out_together(documents):
    turns = [document for document, _ in documents["magicbrush"]]
    assert [content[1] for content in contents(documents, "magicbrush")] == list(map(instruction, range(4)))

    def splits(some):
        origins = np.array([one.origins[-1] for one in some], np.uint64)
        return np.array([draw_fractions(origins, seed) < 0.5 for seed in range(40)])

    held = splits(turns)
    assert (held[:, 0] == held[:, 1]).all()
    assert (held[:, 2] == held[:, 3]).all()
    assert (held[:, 0] != held[:, 2]).any()
    ungrouped = splits([one.model_copy(update={"metadata": {}}) for one in turns])
    assert (ungrouped[:, 0] != ungrouped[:, 1]).any()


@pytest.mark.parametrize(("name", "videos"), [("spans", "aaa"), ("mapped_spans", "aab")])
def test_the_spans_of_a_video_are_held_out_together(documents, name, videos):
    origins = [document.origins for document, _ in documents[name]]
    assert list(map(origins.index, origins)) == list(map(videos.index, videos))


def test_subjects200k_gives_a_pair_of_its_two_views(documents):
    assert len(documents["subjects200k"]) == 4
    for n, (reference, text, target) in enumerate(contents(documents, "subjects200k")):
        views = {pixels(M.photo(n)): "in a room", pixels(M.other_view(n)): "on a beach"}
        assert {reference, target} == views.keys()
        assert views[target] in text
        assert M.subject(n) in text


def test_mmc4_pairs_the_images_of_a_page_with_their_own_sentences(documents):
    assert len(documents["mmc4"]) == 4
    for n, (reference, text, target) in enumerate(contents(documents, "mmc4"), 120):
        assert {reference, target} == {pixels(M.photo(n)), pixels(M.other_view(n))}
        assert (f"{M.caption(n)}, again" in text) == (target == pixels(M.other_view(n)))
        assert M.caption(n) in text


@pytest.mark.parametrize(
    ("name", "first"), [("llava_json", 0), ("llava_jsonl", 20), ("messages", 40), ("cauldron", 60)]
)
def test_dialogues(documents, name, first):
    expected = [[pixels(M.photo(n)), QUESTION, M.caption(n)] for n in range(first, first + 4)]
    assert contents(documents, name) == expected


@pytest.mark.parametrize(
    ("name", "numbers"),
    [("spans", (0, 1, 2)), ("parallel_lists", (3, 4)), ("yt_dlp", (5, 6)), ("video2dataset", (7, 8))],
)
def test_every_clip_has_its_own_caption(documents, name, numbers):
    assert [content[0] for content in contents(documents, name)] == list(map(M.caption, numbers))
    for (size, frame), n in zip((content[1] for content in contents(documents, name)), numbers, strict=True):
        shown = np.frombuffer(frame, np.uint8).astype(int)
        distances = [np.abs(shown - np.asarray(M.photo(k).resize(size)).ravel()).mean() for k in range(9)]
        assert np.argmin(distances) == n
