"""This module declares the assets that replace tokenizer trainings by importing or copying weights."""

from __future__ import annotations

from nextscale.assets.job_asset import JobAsset
from nextscale.jobs.tokenize.tokenizer.pretrained_names import CopySettings, ImportSettings, Part, part_name

_DESCRIPTIONS: dict[Part, str] = {
    "semantic": "The semantic encoder that comes with the pretrained tokenizer, unchanged.",
    "joint": "The pretrained tokenizer, unchanged: encodes images to multi-scale tokens, and decodes them.",
    "decoder": "The pretrained tokenizer with its best pixel decoder, used for generating images.",
}


def import_asset(name: str, part: Part) -> JobAsset:
    """Build the asset that imports one part of the pretrained tokenizer `name`.

    The asset has the key and the folder that the part's training would have. It reads no training data.
    """
    settings = ImportSettings(pretrained=part_name(name, part), part=part)
    return JobAsset(
        key=f"tokenizer/{part}",
        group="tokenizer",
        job="nextscale.jobs.tokenize.tokenizer.pretrained:run",
        area=f"checkpoints/tokenizer/{part}",
        inputs=("tokenizer/joint",) if part == "decoder" else (),
        settings=lambda _recipe, _partition: settings,
        description=_DESCRIPTIONS[part],
        is_import=True,
    )


def copy_asset(stage: str, before: str) -> JobAsset:
    """Build the asset that replaces a skipped tokenizer training with a copy of the asset `before`."""
    return JobAsset(
        key=f"tokenizer/{stage}",
        group="tokenizer",
        job="nextscale.jobs.tokenize.tokenizer.copy_stage:run",
        area=f"checkpoints/tokenizer/{stage}",
        inputs=(before,),
        settings=lambda _recipe, _partition: CopySettings(),
        description=f"A copy of {before}: the recipe skips this training stage.",
        is_import=True,
    )
