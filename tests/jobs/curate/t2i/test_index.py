"""The index of earlier drops: it decides as a comparison of all pairs does, and reads little."""

import shutil
from pathlib import Path

import numpy as np
import pyarrow as pa
import pytest

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output, read_table
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.curate.pictures.looks import Looks
from nextscale.jobs.curate.pictures.settings import Duplicates
from nextscale.jobs.curate.t2i import deduplicate
from nextscale.jobs.curate.t2i.deduplicate import find_copies
from nextscale.jobs.curate.t2i.index import hashes, runs
from nextscale.jobs.curate.t2i.index.earlier import LOOKS
from nextscale.jobs.curate.t2i.similar_images import Embedded, find_similar


def looks(values, greys=None, first_id=0):
    greys = np.zeros(len(values), int) if greys is None else greys
    return pa.table(
        {
            "sample_id": np.arange(len(values), dtype=np.uint64) + first_id,
            "perceptual_hash": np.asarray(values, np.uint64),
            "colours": pa.array([bytes([grey]) * 192 for grey in greys], pa.binary()),
            "luminance": pa.array([bytes(1024)] * len(values), pa.binary()),
        }
    )


def publish(home, number, table, own=None):
    output = Output(f"{home}/{number}")
    files = (output.publish_table(LOOKS, table), *([own.publish_centre(output)] if own else []))
    output.commit(Manifest(asset="", partition=f"d{number}", fingerprint="", files=files, counts=Counts()))
    return output.uri


def search(table, earlier, home, distance=2):
    limits = Duplicates(max_distance=distance)
    return find_copies(Looks.of(table), earlier, limits, SilentReporter(), f"{home}/cache" if home else None)


def crowded(rng, count, bases, most_flips):
    """Hashes around a few; many share their first bits."""
    bits = (rng.choice(rng.choice([12, 64]), rng.integers(most_flips + 1)) for _ in range(count))
    return [int(rng.choice(bases)) ^ sum({1 << int(bit) for bit in some}) for some in bits]


def spread_out(home, drops=5):
    """Drops of random hashes, and a next one with a copy from each."""
    values = np.random.default_rng(0).integers(2**64, size=(drops, 40), dtype=np.uint64)
    earlier = [publish(home, n, looks(values[n], first_id=100 * n)) for n in range(drops)]
    return earlier, looks(values[:, 35] ^ 5), {n: (100 * n + 35, f"d{n}") for n in range(drops)}


def files(folder):
    return {path.relative_to(folder): path.read_bytes() for path in Path(folder).rglob("*") if path.is_file()}


@pytest.mark.integration
@pytest.mark.parametrize("distance", [0, 2, 3, 7])
def test_decisions_are_those_of_comparing_all_pairs(tmp_path, monkeypatch, distance):
    monkeypatch.setattr(hashes, "_SCANNED", 3)
    monkeypatch.setattr(runs, "_STEP", 50)
    monkeypatch.setattr(deduplicate, "GROUP_ROWS", 90)
    rng = np.random.default_rng(distance)
    bases = np.array([0, 2**64 - 1, rng.integers(2**63)], np.uint64)
    earlier, seen = [], []
    for number, size in enumerate([0, 120, 60, 1, 60]):
        values, greys = crowded(rng, size, bases, distance + 2), rng.integers(256, size=size).tolist()
        expected = {}
        for row, (value, grey) in enumerate(zip(values, greys, strict=True)):
            for its_value, its_grey, copy in seen:
                bits = value ^ its_value
                has_band = any(not bits >> shift & 0xFFFF for shift in (0, 16, 32, 48))
                if bits.bit_count() <= distance and has_band and abs(grey - its_grey) <= 8:
                    expected.setdefault(row, copy)
        table = looks(values, greys, 1000 * number)
        assert search(table, earlier, tmp_path, distance) == expected
        earlier.append(publish(tmp_path, number, table))
        seen += [(values[row], greys[row], (1000 * number + row, f"d{number}")) for row in range(size)]
    assert 0 < len(expected) < size


@pytest.mark.parametrize("block", [1, 5, 64])
def test_copies_are_found_in_any_block_of_a_large_table(tmp_path, monkeypatch, block):
    monkeypatch.setattr(runs, "_BLOCK", block)
    monkeypatch.setattr(runs, "_STEP", 3001)
    rng = np.random.default_rng(block)
    values = rng.integers(2**64, size=20_000, dtype=np.uint64)
    values[1::2] = values[::2] ^ rng.integers(2**32, size=10_000, dtype=np.uint64)  # pairs that start alike
    earlier = [publish(tmp_path, n, looks(values[n::2], first_id=10_000 * n)) for n in range(2)]
    order = np.argsort(values)
    # Only the table that starts with the two highest bands finds these.
    for rows in (order[[0, -1]], order[63:66], order[3000:3004], rng.choice(order, 8)):
        expected = {n: (row % 2 * 10_000 + row // 2, f"d{row % 2}") for n, row in enumerate(rows.tolist())}
        assert search(looks(values[rows] ^ 0x10001), earlier, tmp_path) == expected
        assert search(looks(values[rows] ^ 0x10003), earlier, tmp_path) == {}


def test_a_new_drop_reads_only_the_drop_before_it_and_its_candidates(tmp_path):
    earlier, own, expected = spread_out(tmp_path / "old")
    search(own, earlier[:4], tmp_path / "old")
    home = (tmp_path / "old").rename(tmp_path / "moved")
    earlier = [str(home / str(number)) for number in range(5)]
    for folder in earlier[:3]:
        shutil.rmtree(folder)
    assert search(own, earlier, home) == expected
    with pytest.raises(UserError, match="no such file"):
        search(own, earlier, None)


def test_a_changed_drop_is_indexed_again(tmp_path):
    earlier, own, expected = spread_out(tmp_path, 4)
    assert search(own, earlier, tmp_path) == expected
    earlier[1] = publish(tmp_path, "other", looks([]))
    assert search(own, earlier, tmp_path).keys() == {0, 2, 3}


def test_a_kill_or_damage_leads_to_the_same_index(tmp_path, monkeypatch):
    earlier, own, expected = spread_out(tmp_path, 2)
    search(own, earlier, tmp_path)
    whole, publish_parts = files(tmp_path / "cache"), storage.publish_parts
    for writes in range(4):
        shutil.rmtree(tmp_path / "cache")
        left = iter(range(writes))

        def until_killed(uri, parts, left=left):
            if next(left, None) is None:
                raise KeyboardInterrupt
            publish_parts(uri, parts)

        with monkeypatch.context() as patch:
            patch.setattr(storage, "publish_parts", until_killed)
            with pytest.raises(KeyboardInterrupt):
                search(own, earlier, tmp_path)
        assert (search(own, earlier, tmp_path), files(tmp_path / "cache")) == (expected, whole)
    next(tmp_path.glob("cache/*/hash-*/*/images.keys")).write_bytes(b"")
    assert (search(own, earlier, tmp_path), files(tmp_path / "cache")) == (expected, whole)
    rows = next(tmp_path.glob("cache/*/rows/*"))
    rows.write_bytes(rows.read_bytes()[:-9])
    assert (search(own, earlier, tmp_path), files(tmp_path / "cache")) == (expected, whole)
    # The file ends with the block of the wanted row. Many of its bytes can change and still decompress.
    for at in range(-100, 0, 20):
        data = bytearray(rows.read_bytes())
        data[at] ^= 1
        rows.write_bytes(data)
        assert (search(own, earlier, tmp_path), files(tmp_path / "cache")) == (expected, whole)
    for path in (path for path in (tmp_path / "cache").rglob("*.keys") if path.stat().st_size):
        path.write_bytes(bytes(path.stat().st_size))
    assert (search(own, earlier, tmp_path), files(tmp_path / "cache")) == (expected, whole)


@pytest.mark.integration
def test_a_home_in_a_store_has_its_tables_on_each_machine(s3_root, tmp_path, monkeypatch):
    earlier, own, expected = spread_out(s3_root, 2)
    for machine in ("one", "other"):
        monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / machine))
        assert search(own, earlier, s3_root) == expected
    assert files(tmp_path / "one") == files(tmp_path / "other") != {}


def test_a_crowd_of_hashes_is_not_read(tmp_path, monkeypatch):
    values, spread, read = (
        np.random.default_rng(0).integers(2**32, size=20_000, dtype=np.uint64),
        hashes.spread,
        [],
    )
    monkeypatch.setattr(hashes, "spread", lambda *ranges: read.append(spread(*ranges)) or read[-1])
    assert search(looks(values[-1:] ^ 3), [publish(tmp_path, 0, looks(values))], tmp_path) == {
        0: (19_999, "d0")
    }
    assert sum(map(len, read)) < len(values) / 5


def unit(vectors):
    return vectors / np.linalg.norm(vectors, axis=-1, keepdims=True)


@pytest.mark.integration
def test_similar_embeddings_are_found_in_crowds_and_no_others(tmp_path):
    rng = np.random.default_rng(0)
    mean, centres = unit(rng.normal(size=96)), unit(rng.normal(size=(3, 96)))
    vectors = unit(
        1.3 * mean + 0.8 * centres[rng.integers(3, size=2400)] + 0.7 * unit(rng.normal(size=(2400, 96)))
    )
    earlier = []
    for number, ids in enumerate(np.split(np.arange(2400, dtype=np.uint64), [0, 1, 1200])):
        own = Embedded.after(earlier, vectors[ids].astype(np.float16))
        earlier.append(publish(tmp_path, number, own.added_to(pa.table({"sample_id": ids})), own))
    originals = rng.choice(2400, 300, replace=False)
    cosines = np.where(np.arange(300) < 200, 0.961, 0.959)[:, None]
    away = rng.normal(size=(300, 96))
    away = unit(away - (away * vectors[originals]).sum(1, keepdims=True) * vectors[originals])
    own = Embedded.after(
        earlier, (cosines * vectors[originals] + np.sqrt(1 - cosines**2) * away).astype(np.float16)
    )
    found = find_similar(own, earlier, 0.96, SilentReporter(), None, without=[0])
    assert found.keys() <= set(range(1, 200))
    assert len(found) >= 0.98 * 199
    for row, ((id_, drop), cosine) in found.items():
        assert (id_, cosine) == (originals[row], pytest.approx(0.961, abs=3e-4))
        assert id_ in read_table(f"{tmp_path}/{drop[1:]}/{LOOKS}", ["sample_id"])["sample_id"].to_numpy()
