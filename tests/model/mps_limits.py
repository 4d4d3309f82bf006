"""What Apple's GPUs (MPS) cannot compute, according to the installed torch's own lists.

`native_functions.yaml` says which operators have a kernel for MPS. `common_mps.py` lists the functions and
dtypes whose tests are expected to fail there. Its lists exist only on a Mac, so its source is parsed.
"""

import ast
import re
from functools import cache
from pathlib import Path

import torch
import torchgen
import yaml

aten = torch.ops.aten

_FAILURE_LISTS = r"(UNIMPLEMENTED|UNDEFINED|ON_MPS|MACOS_BEFORE_[\d_]+)_XFAILLIST|SKIPLIST"
_LISTED_FOR_OTHER_USES = {
    "to",  # torch's test converts to float64.
    "nn.functional.scaled_dot_product_attention",  # torch's tests of both compare random dropout.
    "nn.functional.multi_head_attention_forward",
}
_MPS_KEYS = r"\b(MPS|CompositeExplicitAutograd(NonFunctional)?|CompositeImplicitAutograd)\b"


@cache
def _read_operators():
    path = Path(torchgen.__file__).parent / "packaged/ATen/native/native_functions.yaml"
    entries = yaml.load(path.read_text(), yaml.CSafeLoader)
    return {entry["func"].partition("(")[0]: entry for entry in entries}


@cache
def _read_expected_failures():
    """Return the failing dtypes by the name of a function and its variant. None stands for all dtypes."""
    source = Path(torch.__file__).parent / "testing/_internal/common_mps.py"
    nodes = ast.walk(ast.parse(source.read_text()))
    forward = next(one for one in nodes if getattr(one, "name", "") == "mps_ops_modifier")
    failures = {}
    for node in forward.body:
        target = getattr(node, "target", None) or getattr(node, "targets", [None])[0]
        if re.fullmatch(_FAILURE_LISTS, getattr(target, "id", "")):
            for key, value in zip(node.value.keys, node.value.values, strict=True):
                is_list = isinstance(value, ast.List)
                failures[key.value] = [getattr(torch, one.attr) for one in value.elts] if is_list else None
    return {name: dtypes for name, dtypes in failures.items() if name not in _LISTED_FOR_OTHER_USES}


@cache
def _has_kernel(name):
    entry = _read_operators().get(name)
    if entry is None:
        return False
    if re.search(_MPS_KEYS, " ".join(entry.get("dispatch", ()))):
        return True
    if delegate := entry.get("structured_delegate"):
        return _has_kernel(delegate)
    return "dispatch" not in entry


def find_function_problems(name, options, dtype):
    """Yield a problem if torch expects a function, such as `nn.functional.pad`, to fail on MPS."""
    failures = _read_expected_failures()
    for key in (name, f"{name}{options.get('mode', '')}"):
        if key in failures and (failures[key] is None or dtype in failures[key]):
            yield f"{key}: torch expects it to fail for {dtype}"


def find_operator_problems(operator, args, options, tensors):
    """Yield the problems of an ATen operator on MPS, where `tensors` are its inputs and results on MPS."""
    name = operator.name().removeprefix("aten::")
    if not _has_kernel(name):
        yield f"{name}: no kernel"
    # Functions may call other functions in C++, which only their operators reveal.
    plain = name.partition(".")[0].strip("_")
    for function in (plain, f"nn.functional.{plain}"):
        yield from find_function_problems(function, {}, tensors[0].dtype)
    if any(one.dtype in (torch.float64, torch.complex128) for one in tensors):
        yield f"{name}: float64"
    if options.get("generator") is not None:
        yield f"{name}: a generator of the CPU"
    if options.get("non_blocking") or (operator is aten.copy_.default and args[2:] == (True,)):
        yield f"{name}: an asynchronous copy, which can read freed memory"
    if operator is aten.constant_pad_nd.default and args[0].ndim > 4:
        yield f"{name}: more than four dimensions, which can give zeros"
