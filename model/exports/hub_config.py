"""Write the `config.json` by which transformers and the Hugging Face Hub recognise an export."""

from __future__ import annotations

import json
from pathlib import Path

MODEL_TYPE = "nextscale"


def write_hub_config(folder: Path) -> None:
    """Write the file into an export's folder. nextscale's own loaders do not read it."""
    config = {"architectures": ["NextScaleModel"], "model_type": MODEL_TYPE}
    (folder / "config.json").write_text(json.dumps(config, indent=2) + "\n", encoding="utf-8")
