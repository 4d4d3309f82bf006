"""Removing an output from a home deletes nothing outside the home."""

from nextscale.pipelines.workspace.cleanup import removal


def test_a_linked_output_is_only_unlinked(tmp_path):
    (tmp_path / "theirs").mkdir()
    (tmp_path / "theirs/manifest.parquet").touch()
    (tmp_path / "ours").symlink_to(tmp_path / "theirs")
    removal.remove(str(tmp_path / "ours"))
    assert [one.name for one in sorted(tmp_path.rglob("*"))] == ["theirs", "manifest.parquet"]
