"""Load the components of a pretrained diffusion model, from a folder in diffusers' format or Hugging Face.

Only safetensors files are read, and no code that comes with a model is run.
"""

from __future__ import annotations

import importlib
import json
from contextlib import suppress
from pathlib import Path
from typing import Any

import torch
from huggingface_hub import hf_hub_download
from safetensors import SafetensorError, safe_open
from transformers import AutoTokenizer

from nextscale.infra.errors import UserError
from nextscale.infra.files.git_lfs import refuse_pointers
from nextscale.infra.files.storage import file_info
from nextscale.model.diffusion.settings import Flux, Unet
from nextscale.model.hub import PIN, split_name
from nextscale.model.pretrained import load_published, quiet

WHERE = "diffusion.backbone"

try:
    diffusers: Any = importlib.import_module("diffusers")
    peft: Any = importlib.import_module("peft")
except ModuleNotFoundError as error:
    _INSTALL = "In nextscale's folder, run: pip install --constraint requirements.lock '.[diffusion]'"
    raise UserError(f"{error.name} is not installed", "diffusion", _INSTALL) from error

# diffusers warns about every setting that one scheduler has and another lacks. Mismatches that matter raise
# errors in this module.
diffusers.logging.set_verbosity_error()
diffusers.logging.disable_progress_bar()

_SHARED = {"vae": "AutoencoderKL", "text_encoder": "CLIPTextModel"}
NETWORKS = {
    "unet": {"unet": "UNet2DConditionModel", **_SHARED},
    "flux": {"transformer": "FluxTransformer2DModel", "text_encoder_2": "T5EncoderModel", **_SHARED},
}
"""The class name of each component that has weights, by kind of backbone."""
_TOKENIZER_FILES = ("tokenizer.json", "vocab.json", "merges.txt", "special_tokens_map.json")
_PREDICTIONS = ("epsilon", "v_prediction", "sample")
_KNOWN = "Use `kind: unet` for Stable Diffusion 1 and 2, and `kind: flux` for FLUX.1"
_COMPLETE = "Download the whole model in diffusers' format, as safetensors without a variant such as fp16"


class Published:
    """A pretrained diffusers pipeline, checked to have the components that its kind of backbone needs.

    Raises:
        UserError: from the constructor and every method, if a component is missing, is damaged or has an
            unsupported shape.
    """

    def __init__(self, settings: Unet | Flux) -> None:
        self._name = settings.pretrained
        self._is_local = Path(self._name).exists() or self._name.startswith((".", "/"))
        networks = self._networks = NETWORKS[settings.kind]
        index = self._read("model_index.json")
        listed = {part: entry[1] for part, entry in index.items() if isinstance(entry, list) and entry[1:]}
        denoiser = next(iter(networks))
        # SDXL has a UNet of the same class, which needs a second text encoder.
        others = [
            part for part, kind in listed.items() if "text_encoder" in part and kind and part not in networks
        ]
        if others or listed.get(denoiser) != networks[denoiser]:
            raise self._error(f"is a {index.get('_class_name')}, not a model of kind {settings.kind}", _KNOWN)
        for part, kind in networks.items():
            if listed.get(part) != kind:
                raise self._error(f"has no {part} of class {kind}", _COMPLETE)
        if self._is_local:
            self.fetch()

    def fetch(self) -> None:
        """Download any weights that are not available locally, and check their safetensors headers."""
        for part in self._networks:
            self._weights(part)

    def _weights(self, part: str) -> Path:
        """Return the local folder with a component's weights, after downloading and checking them."""
        whole = "model.safetensors" if "text_encoder" in part else "diffusion_pytorch_model.safetensors"
        files = {whole}
        with suppress(UserError):  # only sharded weights have an index
            files = set(self._read(f"{part}/{whole}.index.json").get("weight_map", {}).values()) or files
        for file in sorted(files):
            try:
                path = self._file(f"{part}/{file}")
                refuse_pointers([file_info(str(path))] if path.is_file() else [])
                with safe_open(path, "pt"):
                    pass
            except (OSError, ValueError, SafetensorError) as error:
                raise self._error(f"has no complete {part}/{file}", _COMPLETE) from error
        return path.parent

    def schedule(self, key: str) -> dict[str, Any]:
        """Return the noise scheduler's configuration, after checking that it is supported.

        `key` is a setting that the expected kind of scheduler always has.
        """
        config = self._read("scheduler/scheduler_config.json")
        if key not in config or config.get("prediction_type", "epsilon") not in _PREDICTIONS:
            what = f"has an unsupported noise scheduler: {config.get('_class_name')}"
            raise self._error(f"{what} with prediction_type {config.get('prediction_type')}", _KNOWN)
        return config

    def model(self, kind: Any, part: str, dtype: torch.dtype = torch.float32) -> Any:
        """Load a component as the diffusers or transformers class `kind`.

        On the `meta` device, the component is built without reading its weights.
        """
        config = self._read(f"{part}/config.json")
        try:
            if torch.get_default_device().type != "meta":
                # Load from a folder. Given a name, diffusers asks the hub about shards even if they are
                # cached.
                return load_published(kind, self._weights(part), dtype=dtype)
            is_diffusers = issubclass(kind, diffusers.ModelMixin)
            model = kind.from_config(config) if is_diffusers else kind(kind.config_class.from_dict(config))
        except (TypeError, ValueError) as error:
            raise self._error(f"has a damaged {part} ({error})", _COMPLETE) from error
        return torch.nn.Module.to(model, dtype)

    def tokenizer(self, part: str) -> Any:
        """Load the text tokenizer in the pipeline's subfolder `part`."""
        for file in _TOKENIZER_FILES:
            with suppress(OSError):  # each kind of tokenizer has only some of these files
                self._file(f"{part}/{file}")
        try:
            with quiet():
                folder = self._file(f"{part}/tokenizer_config.json").parent
                found = AutoTokenizer.from_pretrained(folder, trust_remote_code=False)
        except (OSError, ValueError) as error:
            raise self._error(f"has no {part}", _COMPLETE) from error
        # If its files are missing, transformers silently builds a tokenizer with only special tokens.
        if len(found) <= len(found.all_special_tokens) + 1:
            raise self._error(f"has no vocabulary in {part}/", _COMPLETE)
        return found

    def require_equal(self, what: str, found: object, needed: int | None) -> None:
        """Raise `UserError` if a component's setting differs from the value that we need.

        This rejects models with extra inputs, such as those for inpainting or with control images.
        """
        if found != needed:
            what = f"has an unsupported shape: its {what} is {found} instead of {needed}"
            raise self._error(what, "Use a plain text-to-image model")

    def _file(self, file: str) -> Path:
        if self._is_local:
            return Path(self._name, file)
        repository, _, revision = split_name(self._name)
        return Path(hf_hub_download(repository, file, revision=revision))

    def _read(self, file: str) -> dict[str, Any]:
        try:
            found = json.loads(self._file(file).read_bytes())
        except (OSError, ValueError) as error:
            fix = (
                _COMPLETE
                if self._is_local
                else "Check that it is on Hugging Face; if gated, run `hf auth login`"
            )
            raise self._error(f"has no readable {file} ({type(error).__name__})", fix) from error
        if not isinstance(found, dict):
            raise self._error(f"has a damaged {file}", _COMPLETE)
        return found

    def _error(self, what: str, fix: str) -> UserError:
        return UserError(f"{self._name.partition(PIN)[0]} {what}", WHERE, fix)
