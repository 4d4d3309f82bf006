"""Files with default names never replace the user's files."""

import pytest

from nextscale.infra.errors import UserError
from nextscale.pipelines.cli.arguments.output_file import write_new_files


def render_story(path):
    return {f"{path.stem}-1.png": b"image", path.name: f"![]({path.stem}-1.png)".encode()}


def read_folder(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


@pytest.mark.parametrize(
    ("taken", "stem"),
    [([], "out"), (["out.md"], "out-2"), (["out-1.png"], "out-2"), (["out.md", "out-2-1.png"], "out-3")],
)
def test_a_document_and_its_images_get_names_that_are_all_free(tmp_path, taken, stem):
    for name in taken:
        (tmp_path / name).write_bytes(b"mine")
    path = write_new_files(tmp_path / "out.md", render_story)
    assert path == tmp_path / f"{stem}.md"
    assert read_folder(tmp_path) == dict.fromkeys(taken, b"mine") | render_story(path)


def test_a_file_that_another_command_writes_meanwhile_stays(tmp_path):
    def render(path):
        (tmp_path / "out.md").write_bytes(b"theirs")
        return render_story(path)

    path = write_new_files(tmp_path / "out.md", render)
    assert read_folder(tmp_path) == {"out.md": b"theirs"} | render_story(path)


def test_a_missing_folder_is_reported(tmp_path):
    with pytest.raises(UserError, match="cannot be written"):
        write_new_files(tmp_path / "nowhere/out.md", render_story)
