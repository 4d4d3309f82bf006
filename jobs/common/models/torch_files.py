"""Read the tensors of a file that `torch.save` wrote, without running any code from the file.

Files from before torch 1.6 are not zip archives, and torch reads them only with unrestricted unpickling. The
published weights of LPIPS and of other old networks are such files, so this module reads that format. It has
five pickles: a magic number, a version, facts about the system, the state dict, and the keys of its storages.
Each storage follows in that order, as its number of elements and its bytes.
"""

from __future__ import annotations

import pickle
import sys
from collections import OrderedDict
from pathlib import Path
from typing import Any, BinaryIO

import torch
from torch import Tensor

_MAGIC = pickle.dumps(0x1950A86A20F9469CFC6C, protocol=2)
_DTYPES = {
    "FloatStorage": torch.float32,
    "DoubleStorage": torch.float64,
    "HalfStorage": torch.float16,
    "LongStorage": torch.int64,
}
_REBUILDERS = ("_rebuild_tensor", "_rebuild_tensor_v2")


def read_torch_file(path: str | Path) -> Any:
    """Return the contents of a file, with its tensors on the CPU.

    Raises:
        pickle.UnpicklingError: the file holds other objects. A damaged file can raise other errors too.
    """
    with open(path, "rb") as file:
        if file.read(len(_MAGIC)) == _MAGIC:
            return _read_old_state_dict(file)
    return torch.load(path, map_location="cpu", weights_only=True)


class _Unpickler(pickle.Unpickler):
    """An unpickler that can build only plain data. A tensor becomes (storage, offset, shape, strides)."""

    def find_class(self, module: str, name: str) -> Any:
        if (module, name) == ("collections", "OrderedDict"):
            return OrderedDict
        if module == "torch._utils" and name in _REBUILDERS:
            return lambda *record: record  # A new function, because a pickle can set its attributes.
        if module in ("torch", "torch.cuda") and name in _DTYPES:
            return _DTYPES[name]
        raise pickle.UnpicklingError(f"it contains {module}.{name}, which is not a tensor")

    def persistent_load(self, storage: Any) -> tuple[str, torch.dtype, int]:
        """Return a storage's key, its dtype, and the offset at which this view of it begins."""
        _, dtype, key, _, _, view = storage
        return key, dtype, view[1] if view else 0


def _read_old_state_dict(file: BinaryIO) -> dict[str, Tensor]:
    _, system, records, keys = (_Unpickler(file).load() for _ in range(4))
    if not isinstance(records, dict) or not all(isinstance(one, tuple) for one in records.values()):
        raise pickle.UnpicklingError("it is not a state dict")
    if system["little_endian"] != (sys.byteorder == "little"):
        raise pickle.UnpicklingError("its byte order is not this machine's")
    dtypes = {key: dtype for (key, dtype, _), *_ in records.values()}
    data, start, storages = bytearray(file.read()), 0, {}
    for key in keys:
        count = int.from_bytes(data[start : start + 8], sys.byteorder)
        storages[key] = torch.frombuffer(data, dtype=dtypes[key], count=count, offset=start + 8).clone()
        start += 8 + storages[key].nbytes
    return {
        name: storages[key].as_strided(shape, strides, view + offset)
        for name, ((key, _, view), offset, shape, strides, *_) in records.items()
    }
