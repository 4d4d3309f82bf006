"""Open the weights in a finished output, which must contain exactly one folder with a `config.json`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path, PurePosixPath

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import Output, find_manifest, read_manifest
from nextscale.jobs.common.models.node_cache import REBUILD, cached_copy, damaged, temporary_copy
from nextscale.model.exports.folders import ModelFolders, require_model_format

_CONFIG = "config.json"


@contextmanager
def model_folder(output: str, suffix: str = "") -> Iterator[Path]:
    """Yield a local folder with the verified model files of a finished output.

    The files of a remote output are downloaded to this node's cache. If `suffix` is given, only the files
    with that suffix are verified and downloaded.

    Raises:
        UserError: the output does not have exactly one model, or model files are missing or damaged.
    """
    published = read_manifest(output).files
    paths = [PurePosixPath(file.path) for file in published]
    parents = [path.parent for path in paths if path.name == _CONFIG]
    if len(parents) != 1:
        raise UserError(f"expected one model, found {len(parents)}", output, "Train it again")
    model = (file for file in published if PurePosixPath(file.path).parent == parents[0])
    files = [file for file in model if file.path.endswith(suffix)]
    local: AbstractContextManager[Path] = nullcontext(Path(output) / parents[0])
    if storage.is_remote(output):
        local = (temporary_copy if suffix else cached_copy)(output, files)
    elif changed := Output(output).changed(files):
        raise damaged(output, changed)
    with local as folder:
        require_model_format(folder, output)
        yield folder


class OutputFolders(ModelFolders):
    """The way to a network that may also be a finished output, on a disk or in a bucket."""

    @contextmanager
    def open(self, name: str) -> Iterator[str]:
        """Yield a local folder with an output's verified files. Any other name is opened as usual."""
        with model_folder(name) if find_manifest(name) else super().open(name) as folder:
            yield str(folder)

    def hash(self, name: str) -> str:
        """Return an output's hash from its manifest, or else the hash of the network's files."""
        return made.hash if (made := find_manifest(name)) else super().hash(name)

    def advise_repair(self, name: str, /) -> str:
        """Return what to do about a network whose files are damaged."""
        return REBUILD if find_manifest(name) else super().advise_repair(name)


OUTPUTS = OutputFolders()
