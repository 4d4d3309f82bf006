"""Save and load a model as a folder with `config.json` and safetensors weights, which contains no code.

Weights too large for one file are split into several with an index, named as in transformers. Each file is
written atomically, and the configuration is written last, so a folder with a configuration is complete.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import torch
from safetensors import SafetensorError, safe_open
from safetensors.torch import save_file
from torch import Tensor, nn

from nextscale.model.devices import find_device
from nextscale.model.git_lfs import explain_lfs_pointers
from nextscale.model.meta_init import allocate
from nextscale.model.transformer.config import TransformerConfig, write_atomically

WEIGHTS_FILE = "model.safetensors"
INDEX_FILE = "model.safetensors.index.json"
MAX_FILE_BYTES = 5 * 10**9

_MAPPED_BYTES = 1 << 26
"""The maximum bytes of tensors that are read per opening of a safetensors file.

Data that has been read stays in memory until the file is closed, but each opening parses the whole header.
"""

Locate = Callable[[str], Path]
"""A function from the name of a checkpoint's file to its path. It raises OSError for a missing file."""


@dataclass(frozen=True)
class StoredTensor:
    """The file, name and shape of a tensor in a safetensors checkpoint, known without reading its data."""

    file: Path
    name: str
    shape: tuple[int, ...]

    def read(self) -> Tensor:
        """Return the tensor, memory-mapped from its file."""
        with safe_open(self.file, "pt") as file:
            tensor: Tensor = file.get_tensor(self.name)
        return tensor


def save_model(
    parameters: Mapping[str, Tensor],
    config: TransformerConfig,
    folder: Path,
    max_file_bytes: int = MAX_FILE_BYTES,
) -> None:
    """Write a model's parameters as safetensors, and then its configuration, into a folder.

    `parameters` must contain a tied parameter only once. Weight files of an earlier model in the folder are
    removed.
    """
    weights = {name: p.detach().contiguous().cpu() for name, p in parameters.items()}
    groups = _split(weights, max_file_bytes)
    files = {f"model-{i:05d}-of-{len(groups):05d}.safetensors": names for i, names in enumerate(groups, 1)}
    if len(groups) == 1:
        files = {WEIGHTS_FILE: groups[0]}
    for name, names in files.items():
        write_atomically(folder / name, partial(save_file, {n: weights[n] for n in names}))
    written = set(files)
    if len(files) > 1:
        total = sum(weight.nbytes for weight in weights.values())
        places = {name: file for file, names in files.items() for name in names}
        index = {"metadata": {"total_size": total}, "weight_map": places}
        text = json.dumps(index, indent=2, sort_keys=True) + "\n"
        write_atomically(folder / INDEX_FILE, lambda path: path.write_text(text))
        written.add(INDEX_FILE)
    # The weights of an earlier model in the folder would be mistaken for this one's.
    for path in [*folder.glob("model-*-of-*.safetensors"), folder / WEIGHTS_FILE, folder / INDEX_FILE]:
        if path.name not in written:
            path.unlink(missing_ok=True)
    config.save(folder)


def load_weights(
    module: nn.Module,
    folder: Path,
    device: str | torch.device = "cpu",
    dtype: torch.dtype | None = None,
    exact: Iterable[nn.Module] = (),
) -> None:
    """Allocate a module that was built on the meta device, and load its parameters and buffers from a folder.

    Building on the meta device avoids generating random weights that the files would replace. The weights go
    straight to `device` and `dtype`, so the host holds only a few tensors at a time. The submodules in
    `exact` keep their own dtype.

    Raises:
        ValueError: a file is missing or damaged, names or shapes differ, or the device cannot be used.
    """
    device = find_device(device)
    stored = list_tensors(weight_files(in_folder(folder), str(folder)))
    check_tensors(stored, _tensors(module), str(folder))
    for part in exact:
        allocate(part, device)
    allocate(module, device, dtype)
    copy_tensors(stored, _tensors(module))


def _tensors(module: nn.Module) -> dict[str, Tensor]:
    return {**dict(module.named_parameters()), **dict(module.named_buffers())}


def in_folder(folder: Path) -> Locate:
    """Return a function that maps a file name to its path in a local checkpoint folder."""
    return lambda name: (folder / name).resolve(strict=True)


def weight_files(locate: Locate, where: str) -> list[Path]:
    """Return the paths of a checkpoint's weights: its single file, or the shards that its index lists.

    Raises:
        ValueError: there are no weights, or the index is damaged or lists files outside its folder.
    """
    with suppress(OSError):
        return [locate(WEIGHTS_FILE)]
    try:
        return [locate(name) for name in _indexed_files(locate(INDEX_FILE))]
    except OSError as error:
        why = " ".join(str(error).split())
        raise ValueError(f"{where}: no safetensors weights: {why}") from error


def list_tensors(
    files: Iterable[Path], rename: Callable[[str], str | None] = lambda name: name
) -> dict[str, StoredTensor]:
    """List the tensors in safetensors files by name, without reading their data.

    `rename` returns the new name of a tensor, or None to skip it.

    Raises:
        ValueError: a file is missing or damaged, or two tensors get the same name.
    """
    stored: dict[str, StoredTensor] = {}
    for file in files:
        try:
            with explain_lfs_pointers(file), safe_open(file, "pt") as opened:
                names = sorted(opened.keys())
                found = [StoredTensor(file, n, tuple(opened.get_slice(n).get_shape())) for n in names]
        except (OSError, SafetensorError) as error:
            raise ValueError(f"{file}: not readable as safetensors: {error}") from error
        for tensor in found:
            name = rename(tensor.name)
            if name in stored:
                raise ValueError(f"{file}: {tensor.name} appears twice, also as {stored[name].name}")
            if name is not None:
                stored[name] = tensor
    return stored


def check_tensors(stored: Mapping[str, StoredTensor], parameters: Mapping[str, Tensor], where: str) -> None:
    """Check that the stored tensors have exactly the names and shapes of a model's parameters.

    Raises:
        ValueError: some tensors differ. The message gives their number and names the first.
    """
    found = {name: list(tensor.shape) for name, tensor in stored.items()}
    wanted = {name: list(parameter.shape) for name, parameter in parameters.items()}
    different = sorted(n for n in found.keys() | wanted.keys() if found.get(n) != wanted.get(n))
    if different:
        first = different[0]
        shapes = f"{found.get(first, 'absent')} in the file, {wanted.get(first, 'absent')} in the model"
        raise ValueError(f"{where}: {len(different)} tensors do not fit the model, such as {first}: {shapes}")


@torch.no_grad()
def copy_tensors(stored: Mapping[str, StoredTensor], parameters: Mapping[str, Tensor]) -> None:
    """Read tensors into the parameters of the same name, a few at a time, to need little extra memory."""
    for path in dict.fromkeys(stored[name].file for name in parameters):
        held = {name: parameter for name, parameter in parameters.items() if stored[name].file == path}
        for names in _split(held, _MAPPED_BYTES):
            with safe_open(path, "pt") as file:
                for name in names:
                    held[name].copy_(file.get_tensor(stored[name].name))


def _split(weights: Mapping[str, Tensor], max_bytes: int) -> list[list[str]]:
    """Group the names of weights, in order, into at most `max_bytes` each. A larger tensor stays alone."""
    groups: list[list[str]] = [[]]
    room = max_bytes
    for name, weight in weights.items():
        if groups[-1] and weight.nbytes > room:
            groups.append([])
            room = max_bytes
        groups[-1].append(name)
        room -= weight.nbytes
    return groups


def _indexed_files(index: Path) -> list[str]:
    """Return the shard file names in a safetensors index, refusing any name that includes a path."""
    try:
        names = sorted(set(json.loads(index.read_text())["weight_map"].values()))
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise ValueError(f"{index}: not an index of weights: {error!r}") from error
    for name in names:
        if not isinstance(name, str) or "\\" in name or Path(name).name != name:
            raise ValueError(f"{index}: {name!r} is not the name of a file beside the index")
        if not name.endswith(".safetensors"):
            raise ValueError(f"{index}: {name!r} is not a safetensors file")
    return names
