"""Define the configuration by which transformers recognises an export, and register the classes for it.

transformers imports its registries while its own base classes are still being defined. The registries
therefore get stand-ins, which import the real model and processor when they are asked to load one.
"""

from __future__ import annotations

from importlib import import_module
from typing import Any

from transformers.configuration_utils import PreTrainedConfig

from nextscale.model.exports.hub_config import MODEL_TYPE


class NextScaleConfig(PreTrainedConfig):  # type: ignore[misc]
    """The `config.json` at the root of an export. The sizes of each network are in its own subfolder."""

    model_type = MODEL_TYPE


class _ModelLoader:
    config_class = NextScaleConfig

    @staticmethod
    def from_pretrained(*arguments: Any, **options: Any) -> Any:
        return import_module("nextscale.model.auto.model").NextScaleModel.from_pretrained(
            *arguments, **options
        )


class _ProcessorLoader:
    @staticmethod
    def from_pretrained(*arguments: Any, **options: Any) -> Any:
        processor = import_module("nextscale.model.auto.processor").NextScaleProcessor
        return processor.from_pretrained(*arguments, **options)


def register_config(module: Any) -> None:
    """Register the configuration with transformers' module `configuration_auto`."""
    module.AutoConfig.register(MODEL_TYPE, NextScaleConfig, exist_ok=True)


def register_model(module: Any) -> None:
    """Register the model with transformers' module `modeling_auto`."""
    module.AutoModel.register(NextScaleConfig, _ModelLoader, exist_ok=True)


def register_processor(module: Any) -> None:
    """Register the processor with transformers' module `processing_auto`."""
    module.AutoProcessor.register(NextScaleConfig, _ProcessorLoader, exist_ok=True)
