"""Write an export from the outputs of finished trainings. The module `exported` describes its files."""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from pathlib import Path

from safetensors.torch import load_file, save

from nextscale.jobs.common.models.output_folders import model_folder
from nextscale.model.exports.errors import blame_setting
from nextscale.model.exports.exported import OWN_TEXT, SETTINGS, Exported
from nextscale.model.exports.folders import content_of
from nextscale.model.exports.hub_config import write_hub_config
from nextscale.model.exports.resolve import text_tokenizer_of
from nextscale.model.exports.shipped_models import export_part
from nextscale.model.exports.stored import to_fp16
from nextscale.model.text import BUILTIN, save_text_tokenizer
from nextscale.model.tokenizer import TokenizerConfig


def write_exported(folder: Path, settings: Exported, card: str, parts: Mapping[str, str]) -> None:
    """Write an exported model, with fp16 weights, its settings and its model card, into a new folder.

    Args:
        parts: the output folder of the finished training for each part, such as `{"transformer": ...}`.

    Raises:
        UserError: one of the outputs holds no model.
    """
    for part, output in parts.items():
        with model_folder(output) as source:
            (folder / part).mkdir(parents=True)
            for path in source.iterdir():
                if path.suffix == ".safetensors":
                    (folder / part / path.name).write_bytes(save(to_fp16(load_file(path)), {"format": "pt"}))
                else:
                    shutil.copyfile(path, folder / part / path.name)
    _drop_copied_decoder(folder)
    with blame_setting("model.text_tokenizer", "Restore it: the export needs a copy"):
        if (text := text_tokenizer_of(settings.text_tokenizer)) != BUILTIN:
            save_text_tokenizer(text, folder / OWN_TEXT)
            text = OWN_TEXT
    settings = settings.model_copy(update={"text_tokenizer": text})
    (folder / SETTINGS).write_text(settings.model_dump_json(indent=2) + "\n", encoding="utf-8")
    write_hub_config(folder)
    (folder / "README.md").write_text(card, encoding="utf-8")


def _drop_copied_decoder(folder: Path) -> None:
    """Remove an export's `decoder` folder if it duplicates `joint` and the tokenizer has no semantic branch.

    Tokenizers with a semantic branch keep both folders.
    """
    joint, decoder = folder / "joint", export_part(folder, "decoder")
    if joint == decoder or not joint.exists() or TokenizerConfig.load(joint).semantic_width:
        return
    if content_of(str(joint)) == content_of(str(decoder)):
        shutil.rmtree(decoder)
