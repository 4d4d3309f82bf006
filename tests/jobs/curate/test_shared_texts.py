"""One long caption on many images or videos gets a doubt, but a class name or a single video does not."""

import pyarrow as pa

from nextscale.jobs.curate.texts.findings import Findings, add_findings
from nextscale.jobs.curate.texts.shared_texts import are_alike, doubt_shared_captions, find_shared

FOREST = "A person in a white shirt stands in a green forest, turns, and walks away."


def test_only_a_long_text_is_too_specific_to_be_shared():
    texts = dict(enumerate([FOREST] * 8 + ["a photo of sks dog"] * 50 + [f"{FOREST} Slowly."] * 7))
    assert find_shared(texts) == list(range(8))


def test_the_clips_of_one_video_may_share_its_caption():
    def list_doubts(videos):
        clips = pa.table({"status": ["kept"] * 8, "sha256": list(videos), "caption": [FOREST] * 8})
        return doubt_shared_captions(add_findings(clips, [Findings(True)] * 8))["text_doubt"].to_pylist()

    assert list_doubts("abcdefgh") == ["shared"] * 8
    assert list_doubts("aaaaaaab") == [None] * 8


def test_answers_are_alike_if_they_differ_in_a_word_but_not_if_they_share_only_a_frame():
    assert are_alike([f"{FOREST} It is {hour} o'clock." for hour in range(12)])
    assert not are_alike([f"A photo of a thing{n} on a place{n} in light{n}." for n in range(12)])
