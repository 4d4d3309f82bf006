"""Items are read and decoded while their consumer is busy, in order and within a limit on memory."""

import itertools
import threading

import pytest
from PIL import Image
from tests.waiting import wait_until

from nextscale.jobs.common.runtime.decoding import LazyImage, prepare_ahead
from nextscale.jobs.common.runtime.read_ahead import MAX_BYTES, read_ahead


def test_reading_goes_on_up_to_the_limit_and_ends_with_the_consumer():
    read, threads = [], set()

    def items():
        threads.add(threading.current_thread())
        for number in itertools.count():
            read.append(number)
            yield number

    stream = read_ahead(items(), lambda _: MAX_BYTES // 4)
    assert next(stream) == 0
    wait_until(lambda: len(read) >= 5, "four waiting items")
    stream.close()
    wait_until(lambda: not any(one.is_alive() for one in threads), "the reader's end")
    assert read == [0, 1, 2, 3, 4]


def test_an_error_follows_the_items_before_it():
    stream = read_ahead((6 // number for number in (1, 2, 0, 3)), lambda _: 2 * MAX_BYTES)
    assert [next(stream), next(stream)] == [6, 3]
    with pytest.raises(ZeroDivisionError):
        next(stream)


def test_huge_images_are_decoded_ahead_but_one_at_a_time(monkeypatch):
    monkeypatch.setattr("nextscale.jobs.common.runtime.decoding.decoding_threads", lambda _: 4)
    events = []

    def load():
        events.append("decoded")
        return Image.effect_noise((256, 256), 1)

    stream = prepare_ahead([LazyImage(load, 10**8)] * 20, lambda _: events.append("resized"), 8, on_gpu=True)
    next(stream)
    wait_until(lambda: len(events) >= 16, "eight prepared images")
    assert events == ["decoded", "resized"] * 8
