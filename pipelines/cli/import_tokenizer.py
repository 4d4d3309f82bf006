"""Implement `nextscale import-tokenizer`, which converts the tokenizers of TokenFlow, VAR and Switti."""

from __future__ import annotations

import dataclasses
import json
import math
import shutil
from collections import Counter
from pathlib import Path
from typing import Annotated

import typer

from nextscale.infra.errors import UserError
from nextscale.infra.files.full_disk import raise_if_disk_full
from nextscale.pipelines.cli.arguments.output_file import require_new_folder, require_writable

STEPS = ("read", "converted", "written")
KNOWN = (
    "Use TokenFlow's tokenflow_clipb_32k_enhanced.pt or tokenflow_siglip_32k.pt, "
    "VAR's vae_ch160v4096z32.pth, Switti's VQVAE, or one trained like them"
)


def import_tokenizer(
    file: Annotated[
        Path,
        typer.Argument(
            help="A checkpoint (`.pt`, `.pth`) or its weights (`.safetensors`), on disk or as "
            "`owner/name/file` on Hugging Face.",
            metavar="FILE",
        ),
    ],
    out: Annotated[
        Path,
        typer.Option("--out", "-o", help="Folder to create, with `config.json` and `model.safetensors`."),
    ],
    report: Annotated[
        Path | None, typer.Option(help="JSON file to write: how each tensor was used.", metavar="FILE")
    ] = None,
) -> None:
    """Convert a pretrained image tokenizer of TokenFlow, VAR or Switti to nextscale's format.

    The converted tokenizer gives the same indices and images as the original code. TokenFlow's CLIP file
    works at 224 and 256 pixels, its SigLIP file at 384, VAR's at 256, and Switti's at 512 and 1024. A missing
    tensor, an unknown tensor or a wrong shape is an error. No code from the file is executed.

    You do not need this command to use such a tokenizer in a recipe: see `tokenizer.pretrained`.

    Examples:

    - `nextscale import-tokenizer tokenflow_clipb_32k_enhanced.pt -o tokenflow-clipb`
    - `nextscale import-tokenizer tokenflow_siglip_32k.pt -o tokenflow-siglip --report tensors.json`
    - `nextscale import-tokenizer FoundationVision/var/vae_ch160v4096z32.pth -o var`
    """
    require_new_folder(out)
    if report is not None:
        require_writable(report, option="--report")

    from safetensors import SafetensorError  # These imports load torch, so they follow the checks above.

    from nextscale.model.tokenizer.conversion import read_checkpoint
    from nextscale.model.tokenizer.detect_format import convert
    from nextscale.pipelines.api.console import make_console, start_table
    from nextscale.pipelines.api.views import make_view

    path = _local(file)
    with make_view() as view:
        progress = view.watch("import-tokenizer", None).progress
        try:
            state = read_checkpoint(path)
            progress(1, len(STEPS), STEPS[0])
            converted = convert(state)
            progress(2, len(STEPS), STEPS[1])
        except OSError as error:
            raise UserError(f"cannot be read ({error.strerror})", str(file), "Check the path") from error
        except ValueError as error:
            raise UserError(str(error), str(file), KNOWN) from error
        # Write to a temporary folder and rename it, so that `out` appears with both files or not at all.
        unfinished = out.absolute().with_name(f".{out.absolute().name}.unfinished")
        shutil.rmtree(unfinished, ignore_errors=True)
        unfinished.mkdir(parents=True)
        try:
            converted.save(unfinished)
        except (OSError, SafetensorError) as error:
            shutil.rmtree(unfinished, ignore_errors=True)
            raise_if_disk_full(error, str(out))
            raise UserError(f"cannot be written ({error})", str(out), "Check the disk") from error
        unfinished.replace(out.absolute())
        progress(3, len(STEPS), STEPS[2])
    if report is not None:
        body = {
            "file": file.name,
            "config": dataclasses.asdict(converted.config),
            "tensors": [dataclasses.asdict(tensor) for tensor in converted.report],
        }
        report.write_text(json.dumps(body, indent=1) + "\n", encoding="utf-8")
    tensors: Counter[tuple[str, str]] = Counter()
    values: Counter[tuple[str, str]] = Counter()
    for tensor in converted.report:
        loaded = f"not used: {tensor.unused}" if tensor.unused else tensor.loaded_as[0].split(".")[0]
        row = (tensor.name.split(".")[0], loaded)
        tensors[row] += 1
        values[row] += math.prod(tensor.shape)
    table = start_table(("in the file",), ("tensors", "values"), ("loaded as",))
    for (module, loaded), count in tensors.items():
        table.add_row(module, f"{count:,}", f"{values[module, loaded]:,}", loaded)
    make_console().print(table)
    print(out)


def _local(file: Path) -> Path:
    """Resolve `file` to a local weights file: download a Hub file, or look inside a folder."""
    from nextscale.model.exports.errors import blame_setting
    from nextscale.model.hub import is_hub_name, local_file, split_name
    from nextscale.model.transformer.loading.checkpoint import WEIGHTS_FILE

    if is_hub_name(str(file)) and split_name(str(file))[1]:
        with blame_setting("FILE", KNOWN):
            return local_file(file)
    return file / WEIGHTS_FILE if file.is_dir() else file
