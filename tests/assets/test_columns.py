"""Every column that a page shows has a description."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import fields

import pytest
import traced_home

from nextscale.assets.columns import describe_column
from nextscale.jobs.curate.edit import judge as edit_judge
from nextscale.jobs.curate.edit import score as edit_score
from nextscale.jobs.curate.pictures.measures import HIDDEN
from nextscale.jobs.curate.thinking import score as thinking_score
from nextscale.jobs.curate.thinking.write import Writer
from nextscale.jobs.curate.understanding import check, read
from nextscale.jobs.curate.video import interleave, motion
from nextscale.jobs.curate.video import score as video_score
from nextscale.jobs.evaluate.metrics_job import IMAGES_SCHEMA
from nextscale.jobs.evaluate.run import SCORES_SCHEMA
from nextscale.jobs.ingest.fetch.outcome import LEDGER_SCHEMA
from nextscale.jobs.reinforce import compare
from nextscale.jobs.tokenize.diffusion.assess import QUALITY_SCHEMA
from nextscale.jobs.tokenize.tokenizer import assess, faces
from nextscale.model.tokenizer.losses import LossWeights

DECLARED = {
    "t2i/fetched": LEDGER_SCHEMA.names,
    "understanding/read": read._SCHEMA.names,
    "understanding/checked": check.SCHEMA.names,
    "edit/scored": {field.name for field in (*edit_score.SCORES_SCHEMA, *edit_score.COMPARISON_FIELDS)}
    - {"before", "after"},
    "edit/judged": edit_judge.VERDICTS_SCHEMA.names,
    "video/scored": video_score.CROPPED_SCHEMA.names,
    "video/selected": [field.name for field in fields(motion.Interval)],
    "video/interleaved": interleave.OUTCOMES.names,
    "thinking/scored": thinking_score.SCHEMA.names,
    "thinking/written": Writer.schema.names,
    "tokenizer/faces": faces._SCHEMA.names,
    "tokenizer/joint": [f"loss/{field.name}" for field in fields(LossWeights) if field.name != "clamp"],
    "evaluation/tokenizer": assess.QUALITY_SCHEMA.names,
    "diffusion/base": ["step", "loss", "learning_rate", "gradient_norm"],
    "evaluation/diffusion": QUALITY_SCHEMA.names,
    "evaluation/sft/fixed_prompts": SCORES_SCHEMA.names,
    "evaluation/sft/metrics": IMAGES_SCHEMA.names,
    "evaluation/rl/rewards": [*compare.SCORES_SCHEMA.names, "reward/siglip"],
}
"""Columns of assets that the shared home does not make."""


def undescribed(key: str, columns: Iterable[str]) -> list[str]:
    return [column for column in columns if not describe_column(key, column)]


def test_published_columns_are_described(ray_session: None, tmp_path_factory: pytest.TempPathFactory) -> None:
    with traced_home.opened(traced_home.build(tmp_path_factory)) as (_, instance):
        events = instance.get_latest_materialization_events(instance.get_asset_keys())
    assert {"raw", "t2i", "subject", "text", "tokens", "packs"} <= {key.path[0] for key in events}
    for key, event in events.items():
        columns = event.asset_materialization.metadata["dagster/column_schema"].value.columns
        missing = [column.name for column in columns if not column.description]
        assert not missing, f"describe them for {key.to_user_string()} in assets/columns.py"


@pytest.mark.parametrize("key", DECLARED)
def test_declared_columns_are_described(key: str) -> None:
    assert not undescribed(key, set(DECLARED[key]) - set(HIDDEN)), "describe them in assets/columns.py"


def test_a_description_depends_on_the_asset() -> None:
    assert "luminance" in str(describe_column("t2i/scored", "entropy"))
    assert "policy" in str(describe_column("training/rl", "entropy"))
    assert "scale 12 " in str(describe_column("training/sft", "loss/scale_12"))
    assert undescribed("text/scored", ["words", "entropy", "new"]) == ["entropy", "new"]
