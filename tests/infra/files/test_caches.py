"""A cache entry gives back what was written, or nothing."""

from nextscale.infra.files.caches import find_cache_folder, read_entry, recall_text, write_entry


def test_every_truncation_and_every_flipped_bit_counts_as_missing(tmp_path):
    path, content = tmp_path / "entry", b'{"rows": [2, 1]}'
    write_entry(str(path), content)
    whole = path.read_bytes()
    assert read_entry(str(path)) == read_entry(str(path), or_plain_json=True) == content
    flipped = [bytes([*whole[:at], whole[at] ^ 1, *whole[at + 1 :]]) for at in range(len(whole))]
    for damaged in (*(whole[:end] for end in range(len(whole))), *flipped):
        path.write_bytes(damaged)
        assert read_entry(str(path)) is read_entry(str(path), or_plain_json=True) is None


def test_an_entry_without_a_checksum_is_read_only_on_request(tmp_path):
    (path := tmp_path / "entry").write_bytes(b"{}")
    assert (read_entry(str(path)), read_entry(str(path), or_plain_json=True)) == (None, b"{}")


def test_a_truncated_timing_is_measured_again(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    assert recall_text("timing", lambda: "0.25") == recall_text("timing", lambda: "9") == "0.25"
    path = find_cache_folder() / "timing"
    path.write_bytes(path.read_bytes()[:-2])
    assert recall_text("timing", lambda: "0.5") == "0.5"
