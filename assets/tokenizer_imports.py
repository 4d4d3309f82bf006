"""Group `tokenizer` in place of trainings: the parts of a finished tokenizer, and copies."""

from __future__ import annotations

from nextscale.assets.job_asset import JobAsset
from nextscale.jobs.tokenizer.pretrained_names import CopySettings, ImportSettings, Part, located

_DESCRIPTIONS: dict[Part, str] = {
    "semantic": "The semantic encoder that comes with the pretrained tokenizer, unchanged.",
    "joint": "The pretrained tokenizer, unchanged: encodes images to multi-scale tokens, and decodes them.",
    "decoder": "The pretrained tokenizer with its best pixel decoder, used for generating images.",
}


def imported(name: str, part: Part) -> JobAsset:
    """A part of a model, with the key and the folder that its training would have. It reads no data."""
    settings = ImportSettings(pretrained=located(name, part), part=part)
    return JobAsset(
        key=f"tokenizer/{part}",
        group="tokenizer",
        job="nextscale.jobs.tokenizer.pretrained:run",
        area=f"checkpoints/tokenizer/{part}",
        inputs=("tokenizer/joint",) if part == "decoder" else (),
        settings=lambda _recipe, _partition: settings,
        description=_DESCRIPTIONS[part],
        is_import=True,
    )


def copied(stage: str, before: str) -> JobAsset:
    """A training that the recipe leaves out: the tokenizer with the key `before`, under this stage's key."""
    return JobAsset(
        key=f"tokenizer/{stage}",
        group="tokenizer",
        job="nextscale.jobs.tokenizer.copy_stage:run",
        area=f"checkpoints/tokenizer/{stage}",
        inputs=(before,),
        settings=lambda _recipe, _partition: CopySettings(),
        description=f"A copy of {before}: the recipe skips this training stage.",
        is_import=True,
    )
