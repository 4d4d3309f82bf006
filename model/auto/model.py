"""Define `NextScaleModel`, which gives an export the interface of a model of transformers."""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Self

import torch
from PIL import Image
from torch import nn
from transformers import PreTrainedModel
from transformers.modeling_outputs import CausalLMOutput

from nextscale.infra.errors import UserError
from nextscale.model.auto.config import NextScaleConfig
from nextscale.model.auto.download import fetch_export
from nextscale.model.auto.processor import Example
from nextscale.model.exports.exported import OWN_TEXT, SETTINGS
from nextscale.model.exports.hub_config import write_hub_config
from nextscale.model.exports.resolve import Export
from nextscale.model.inference.model import Model
from nextscale.model.inference.outputs import Generation
from nextscale.model.transformer.network.attention import BLOCK
from nextscale.model.transformer.sequence.layout import pack, position_count, with_begin


class NextScaleModel(PreTrainedModel):  # type: ignore[misc]
    """An export as a torch module, whose `generate`, `edit` and `describe` are those of `nextscale.Model`.

    Only the transformer is a submodule. The image tokenizer stays frozen, and no adapter finds its layers.
    """

    config_class = NextScaleConfig
    main_input_name = "examples"

    def __init__(self, config: NextScaleConfig, export: Export, model: Model) -> None:
        super().__init__(config)
        self._export, self._model, self.transformer = export, model, model.transformer

    @classmethod
    def from_pretrained(
        cls,
        name: str | os.PathLike[str],
        *,
        config: NextScaleConfig | None = None,
        dtype: str | torch.dtype | None = None,
        device_map: str | int | torch.device | Mapping[str, Any] | None = None,
        **options: Any,
    ) -> Self:
        """Load an export from a folder, or by its name on Hugging Face. No code from the folder runs.

        Args:
            dtype: as for `nextscale.load`. `auto` is the default.
            device_map: one device, or `auto` for a GPU if there is one. The default is the CPU.

        Raises:
            UserError: the export cannot be loaded, or `device_map` would split it.
        """
        device, export = _parse_device_map(device_map), fetch_export(name, options)
        model = Model(export.trained, device, None if dtype == "auto" else dtype)
        loaded = cls(config or NextScaleConfig(), export, model)
        loaded.eval()
        return loaded

    def forward(self, examples: Sequence[Example]) -> CausalLMOutput:
        """Return the mean cross-entropy of the answers' tokens as `loss`, given the processor's result."""
        config, generator = self.transformer.config, self._follow_device()._generator
        documents = [generator.lay_out(one.question, one.answer) for one in examples]
        used = sum(position_count(with_begin(parts, config), config.context_mode) for parts in documents)
        length = used + -used % BLOCK if self.device.type == "cuda" else used
        report = self.transformer(pack(documents, config, length).to(self.device))
        return CausalLMOutput(loss=report.loss_sum / report.weight_sum)

    def generate(self, *arguments: Any, **options: Any) -> list[Image.Image]:
        """Generate images from prompts, as `nextscale.Model.generate` does."""
        return self._follow_device().generate(*arguments, **options)

    def edit(self, *arguments: Any, **options: Any) -> list[Image.Image]:
        """Edit an image, as `nextscale.Model.edit` does."""
        return self._follow_device().edit(*arguments, **options)

    def describe(self, *arguments: Any, **options: Any) -> str:
        """Caption an image or answer a question, as `nextscale.Model.describe` does."""
        return self._follow_device().describe(*arguments, **options)

    def write(self, *arguments: Any, **options: Any) -> Generation:
        """Generate text, images or both, as `nextscale.Model.write` does."""
        return self._follow_device().write(*arguments, **options)

    def get_input_embeddings(self) -> nn.Module:
        """Return the embeddings of the text tokens."""
        return self.transformer.model.embed_tokens

    def save_pretrained(self, folder: str | os.PathLike[str], **_: Any) -> None:
        """Write an export with the transformer's current weights. Merge any adapter of PEFT first.

        The model card is left out, because its scores are those of the earlier weights.
        """
        source, target = Path(self._export.folder), Path(folder)
        if any(".base_layer." in name for name, _ in self.transformer.named_parameters()):
            fix = "Call `merge_and_unload()` first, or save the adapter with PEFT's model"
            raise UserError("the model has an adapter of PEFT", "save_pretrained", fix)
        self.transformer.save_pretrained(target / "transformer")
        if target.resolve() != source.resolve():
            for part in {*self._export.parts, OWN_TEXT} - {"transformer"}:
                if (source / part).is_dir():
                    shutil.copytree(
                        source / part, target / part, copy_function=shutil.copyfile, dirs_exist_ok=True
                    )
            shutil.copyfile(source / SETTINGS, target / SETTINGS)
        write_hub_config(target)

    def _follow_device(self) -> Model:
        """Return the generating model, with its image tokenizer moved to this module's current device."""
        self._model.tokenizer.to(self.device)
        return self._model


def _parse_device_map(
    device_map: str | int | torch.device | Mapping[str, Any] | None,
) -> str | torch.device | None:
    if isinstance(device_map, Mapping):
        if len(devices := set(device_map.values())) != 1:
            raise UserError("a nextscale model cannot be split over devices", "device_map", "Name one device")
        return _parse_device_map(devices.pop())
    if isinstance(device_map, int):
        return f"cuda:{device_map}"
    return None if device_map == "auto" else device_map or "cpu"
