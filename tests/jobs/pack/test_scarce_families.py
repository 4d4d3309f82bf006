"""`packing.min_held_out`: a small family still has held-out documents, or is left out."""

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from nextscale.infra.errors import UserError

PHOTOS, CLIPS = range(100, 160), range(200, 212)


@pytest.fixture
def sources(write_tokens):
    """Sixty photos, and twelve clips of four videos."""
    return {
        "t2i": write_tokens("a", [PHOTOS]),
        "video": write_tokens("a", [CLIPS], "video", origins=lambda clip: [clip % 4]),
    }


@settings(max_examples=5, suppress_health_check=[HealthCheck.function_scoped_fixture], deadline=None)
@given(seed=st.integers(0, 1000))
def test_every_family_has_held_out_documents_and_no_video_is_on_both_sides(pack_sides, sources, seed):
    _, metadata, trained, held_out = pack_sides(sources, seed)
    assert metadata["left_out"] == {}
    assert trained | held_out == {*PHOTOS, *CLIPS}
    assert min(len(held_out & set(family)) for family in (PHOTOS, CLIPS)) >= 2
    assert {clip % 4 for clip in trained & set(CLIPS)}.isdisjoint(clip % 4 for clip in held_out & set(CLIPS))


def test_without_the_setting_four_videos_get_no_held_out_clip(pack_sides, sources):
    _, metadata, _, held_out = pack_sides(sources, min_held_out=0)
    assert held_out.isdisjoint(CLIPS)
    assert "left_out" not in metadata


def test_at_least_half_of_a_family_is_trained_on(pack_sides, sources):
    _, _, trained, _ = pack_sides(sources, min_held_out=1000)
    assert (len(trained & set(PHOTOS)), len(trained & set(CLIPS))) == (30, 6)


def test_a_later_stage_holds_out_nothing_that_the_earlier_one_trained_on(pack_sides, sources, write_tokens):
    first, _, trained, held_out = pack_sides(sources)
    # At a higher resolution, the held-out video is too small.
    large = write_tokens("b", [sorted(trained & set(CLIPS))], "video", origins=lambda clip: [clip % 4])
    later = sources | {"video": large}
    assert pack_sides(later, earlier=first)[3] == held_out - set(CLIPS)
    assert pack_sides(later)[3] & trained


@pytest.mark.parametrize(
    ("clips", "why"),
    [
        (None, "kept none"),
        ([], "kept none"),
        (CLIPS, "12 documents cannot be split"),
        ([1 << 40], "no document fits"),
    ],
)
def test_a_family_that_cannot_spare_a_document_is_left_out(pack_sides, sources, write_tokens, clips, why):
    video = clips is not None and write_tokens("one", [clips], "video", origins=lambda _: [1])
    first, metadata, trained, held_out = pack_sides(sources | {"video": video})
    assert why in metadata["left_out"]["video"]
    assert metadata["mixture"] == {"t2i": 1.0}
    assert trained | held_out == set(PHOTOS)
    assert pack_sides(sources | {"video": video}, earlier=first)[1]["left_out"] == metadata["left_out"]
    with pytest.raises(UserError, match=f"no family is left to train on .video: .*{why}"):
        pack_sides({"video": video})


def test_no_document_changes_its_side_for_a_continued_model(pack_sides, write_tokens):
    few, many = ({"t2i": write_tokens(f"d{count}", [PHOTOS[:count]])} for count in (6, 60))
    first, _, trained, held_out = pack_sides(few, held_out=0)
    assert pack_sides(many, held_out=0)[3] != held_out, "without the earlier packs, the split moves"
    assert pack_sides(many, held_out=0, ancestors=[first])[3] == held_out
    rest = {"t2i": write_tokens("rest", [sorted(trained)])}
    second, _, *sides = pack_sides(rest, held_out=0, ancestors=[first])
    assert sides == [trained, set()]
    newer = {"t2i": write_tokens("newer", [[*sorted(trained), 900, 901]])}
    assert pack_sides(newer, held_out=0, ancestors=[first, second])[2:] == (trained, {900, 901})
