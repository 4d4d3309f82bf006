"""Load an open_clip model lazily, so that each tower takes memory only once it is used.

open_clip itself initialises both towers with random weights and then loads both, although the text tower of
SigLIP 2 is larger than its vision tower.
"""

from __future__ import annotations

import logging
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import open_clip
import torch
from open_clip.factory import _find_checkpoint_in_dir
from torch import nn
from torch.nn.modules.module import register_module_parameter_registration_hook

from nextscale.jobs.common.encoders.transformers_encoder import Tower
from nextscale.model.git_lfs import explain_lfs_pointers


class Towers:
    """An open_clip model from a `local-dir:` folder, whose vision and text towers are each loaded on demand.

    Unusable files raise the same errors as in open_clip.
    """

    def __init__(self, name: str, device: str) -> None:
        self._folder, self._device = Path(name.removeprefix("local-dir:")), device
        self._loaded: set[Tower] = set()
        model, self.prepare = build_without_weights(name)
        self._model: Any = model.eval()
        text = (open_clip.get_model_config(name) or {}).get("text_cfg", {})
        # A model's configuration may name a tokenizer that runs remote code, which must be refused. Models
        # that name no tokenizer use open_clip's built-in one, which runs no such code and lacks the option.
        options = {"trust_remote_code": False} if text.get("hf_tokenizer_name") else {}
        self.tokenize = open_clip.get_tokenizer(name, **options)

    def with_tower(self, tower: Tower) -> Any:
        """Return the model with one tower's weights loaded on the device. `text` is all but `visual`."""
        if tower not in self._loaded:
            if (checkpoint := _find_checkpoint_in_dir(self._folder)) is None:
                raise FileNotFoundError("its folder has no weights")
            self._allocate(tower)
            with explain_lfs_pointers(self._folder), warnings.catch_warnings():
                warnings.filterwarnings("ignore", "for .*: copying from a non-meta parameter")
                open_clip.load_checkpoint(self._model, checkpoint)
            self._loaded.add(tower)
        return self._model

    def _allocate(self, tower: Tower) -> None:
        made: dict[nn.Parameter, nn.Parameter] = {}  # Tied parameters must stay tied.
        for path, module in self._model.named_modules():
            if (path.partition(".")[0] == "visual") != (tower == "vision"):
                continue
            for name, old in list(module.named_parameters(recurse=False)):
                new = nn.Parameter(torch.empty(old.shape, dtype=old.dtype, device=self._device), False)
                setattr(module, name, made.setdefault(old, new))
            for name, buffer in list(module.named_buffers(recurse=False)):
                setattr(module, name, buffer.to(self._device))


def build_without_weights(name: str) -> tuple[Any, Any]:
    """Build the model of a `local-dir:` name on the meta device, and return it with its image transform."""
    with explain_lfs_pointers(Path(name.removeprefix("local-dir:"))), _without_weights():
        model, _, prepare = open_clip.create_model_and_transforms(
            name, load_weights=False, pretrained_text=False, device=None
        )
    return model, prepare


@contextmanager
def _without_weights() -> Iterator[None]:
    """Make new modules create their parameters on the meta device, within this context.

    Buffers keep their values, because masks and tables are not stored in checkpoints.
    """

    def emptied(_module: nn.Module, _name: str, parameter: nn.Parameter) -> Any:
        return parameter if parameter.is_meta else nn.Parameter(parameter.to("meta"))

    disabled = logging.root.manager.disable
    logging.disable(logging.WARNING)  # This hides open_clip's warning "No pretrained weights loaded".
    try:
        with register_module_parameter_registration_hook(emptied):
            yield
    finally:
        logging.disable(disabled)
