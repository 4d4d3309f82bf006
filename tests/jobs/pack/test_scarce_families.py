"""`packing.min_held_out`: a small family still has held-out documents, or is left out."""

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.formats.token_readers import PackReader
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.pack.run import run
from nextscale.jobs.pack.settings import Packing, PackSettings

PHOTOS, CLIPS = range(100, 160), range(200, 212)


@pytest.fixture
def pack(tokenizer, tmp_path_factory, monkeypatch):
    for name in ("pack_fill", "packer_bars"):
        monkeypatch.setattr(f"nextscale.jobs.pack.run.{name}", lambda *_: b"")

    def do(folders, seed=0, earlier=None, history=(), **packing):
        """Pack the token folders by family, and return the output, its metadata and the two sets of ids."""
        output = str(tmp_path_factory.mktemp("packs"))
        own = Packing(
            **{"max_tokens": 128, "held_out": 0.05, "min_held_out": 2, "repeat_scarce": True} | packing
        )
        section = PackSettings(
            stage_name="a", mixture=dict.fromkeys(folders, 1.0), packing=own, model=Model(preset="tiny")
        )
        inputs = {f"tokens/{family}": [folder] if folder else [] for family, folder in folders.items()}
        inputs |= {"tokenizer/joint": [tokenizer]} | ({"packs/before": [earlier]} if earlier else {})
        spec = JobSpec(
            asset="packs/a",
            fingerprint="f",
            seed=seed,
            inputs=inputs,
            output=output,
            settings=section,
            earlier=history,
        )
        manifest = run(spec, SilentReporter())
        readers = (PackReader([output], held_out) for held_out in (False, True))
        ids = [{one.sample_id for n in range(len(reader)) for one in reader[n]} for reader in readers]
        return output, manifest.metadata, *ids

    return do


@pytest.fixture
def sources(write_tokens):
    """Sixty photos, and twelve clips of four videos."""
    return {
        "t2i": write_tokens("a", [PHOTOS]),
        "video": write_tokens("a", [CLIPS], "video", origins=lambda clip: [clip % 4]),
    }


@settings(max_examples=5, suppress_health_check=[HealthCheck.function_scoped_fixture], deadline=None)
@given(seed=st.integers(0, 1000))
def test_every_family_has_held_out_documents_and_no_video_is_on_both_sides(pack, sources, seed):
    _, metadata, trained, held_out = pack(sources, seed)
    assert metadata["left_out"] == {}
    assert trained | held_out == {*PHOTOS, *CLIPS}
    assert min(len(held_out & set(family)) for family in (PHOTOS, CLIPS)) >= 2
    assert {clip % 4 for clip in trained & set(CLIPS)}.isdisjoint(clip % 4 for clip in held_out & set(CLIPS))


def test_without_the_setting_four_videos_get_no_held_out_clip(pack, sources):
    _, metadata, _, held_out = pack(sources, min_held_out=0)
    assert held_out.isdisjoint(CLIPS)
    assert "left_out" not in metadata


def test_at_least_half_of_a_family_is_trained_on(pack, sources):
    _, _, trained, _ = pack(sources, min_held_out=1000)
    assert (len(trained & set(PHOTOS)), len(trained & set(CLIPS))) == (30, 6)


def test_a_later_stage_holds_out_nothing_that_the_earlier_one_trained_on(pack, sources, write_tokens):
    first, _, trained, held_out = pack(sources)
    # At a higher resolution, the held-out video is too small.
    large = write_tokens("b", [sorted(trained & set(CLIPS))], "video", origins=lambda clip: [clip % 4])
    later = sources | {"video": large}
    assert pack(later, earlier=first)[3] == held_out - set(CLIPS)
    assert pack(later)[3] & trained


@pytest.mark.parametrize(
    ("clips", "why"),
    [
        (None, "kept none"),
        ([], "kept none"),
        (CLIPS, "12 documents cannot be split"),
        ([1 << 40], "no document fits"),
    ],
)
def test_a_family_that_cannot_spare_a_document_is_left_out(pack, sources, write_tokens, clips, why):
    video = clips is not None and write_tokens("one", [clips], "video", origins=lambda _: [1])
    first, metadata, trained, held_out = pack(sources | {"video": video})
    assert why in metadata["left_out"]["video"]
    assert metadata["mixture"] == {"t2i": 1.0}
    assert trained | held_out == set(PHOTOS)
    assert pack(sources | {"video": video}, earlier=first)[1]["left_out"] == metadata["left_out"]
    with pytest.raises(UserError, match=f"no family is left to train on .video: .*{why}"):
        pack({"video": video})


def test_no_document_changes_its_side_when_others_come_or_go(pack, write_tokens):
    few, many = ({"t2i": write_tokens(f"d{count}", [PHOTOS[:count]])} for count in (6, 60))
    first, _, trained, held_out = pack(few, held_out=0)
    assert pack(many, held_out=0)[3] != held_out, "without the earlier packs, the split moves"
    assert pack(many, held_out=0, history=[first])[3] == held_out
    rest = {"t2i": write_tokens("rest", [sorted(trained)])}
    second, _, *sides = pack(rest, held_out=0, history=[first])
    assert sides == [trained, set()]
    newer = {"t2i": write_tokens("newer", [[*sorted(trained), 900, 901]])}
    assert pack(newer, held_out=0, history=[first, second])[2:] == (trained, {900, 901})
