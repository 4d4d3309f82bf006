"""Load published transformers models from a folder or the hub, without running their custom code.

Missing weights are an error, and the logs of transformers are silenced.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import torch
from safetensors import SafetensorError

from nextscale.model.hub import local_folder


def load_published(
    kind: Any, name: str | Path, optional: str = "\0", dtype: torch.dtype = torch.float32
) -> Any:
    """Load a pretrained model of the transformers or diffusers class `kind`, by folder or hub name.

    Only safetensors are read. transformers would initialise missing weights at random. Here they are an
    error, unless their names contain `optional`.

    Raises:
        ValueError: the model does not exist or lacks weights. The message names the first missing weight.
    """
    folder = local_folder(name)
    try:
        with quiet():
            model, info = kind.from_pretrained(
                folder, use_safetensors=True, trust_remote_code=False, dtype=dtype, output_loading_info=True
            )
    except (OSError, ValueError, RuntimeError, SafetensorError) as error:
        raise ValueError(f"cannot load {kind.__name__} from {str(name)!r}: {error}") from error
    missing = sorted(key for key in info["missing_keys"] if optional not in f".{key}")
    if missing:
        problem = f"{len(missing)} weights are missing, such as {missing[0]}"
        raise ValueError(f"cannot load {kind.__name__} from {str(name)!r}: {problem}")
    return model


@contextmanager
def quiet() -> Iterator[None]:
    """Silence transformers' own progress bars and logs, which would mix with the caller's."""
    from transformers.utils import logging  # Importing transformers takes half a second.

    verbosity, bars = logging.get_verbosity(), logging.is_progress_bar_enabled()
    logging.set_verbosity_error()
    logging.disable_progress_bar()
    try:
        yield
    finally:
        logging.set_verbosity(verbosity)
        if bars:
            logging.enable_progress_bar()
