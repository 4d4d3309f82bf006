"""Earlier results are found by key, and cheap ones are not worth loading a large file for each lookup."""

from nextscale.jobs.common.runtime.earlier import Earlier

ROWS, FILES = 10_000, 30


def look_up(keys, is_cheap):
    """Return the number of results that were found, and the number of times that a file was loaded."""
    loaded, rows = [], dict.fromkeys(range(ROWS), True)
    files = {str(file): range(file * ROWS, (file + 1) * ROWS) for file in range(FILES)}
    earlier = Earlier(files, lambda uri: loaded.append(uri) or rows, is_cheap=is_cheap)
    return sum(bool(earlier.get(key, key % ROWS)) for key in keys), len(loaded)


def test_the_first_file_with_a_key_gives_its_result():
    files = {"empty": [], "new": [2**64 - 1, 5], "old": [5, 0]}
    earlier = Earlier(files, lambda uri: dict.fromkeys(files[uri], uri))
    assert list(map(earlier.get, (0, 1, 5, 2**64 - 1))) == ["old", None, "new", "new"]
    assert Earlier({}, dict).get(0) is None


def test_only_scattered_lookups_of_cheap_results_are_given_up():
    scattered = [file * ROWS + row for row in range(100) for file in range(FILES)]
    assert look_up(scattered, is_cheap=True)[1] < 100
    assert look_up(scattered, is_cheap=False) == (3000, 3000)
    assert look_up(sorted(scattered), is_cheap=True) == (3000, FILES)
