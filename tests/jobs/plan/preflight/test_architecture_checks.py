"""An encoder whose architecture does not suit its job is refused before anything runs."""

import pytest
from tests.assets.curate.test_encoder_stages import BY_PICTURE, folder_recipe, named
from tiny_encoders import publish_encoder

from nextscale.infra.errors import UserError
from nextscale.jobs.plan.preflight.model_checks import check_models


@pytest.mark.parametrize(
    ("family", "setting", "overrides", "words"),
    [
        ("dinov2", named("{}"), [], None),
        ("dinov2", named("{}"), [BY_PICTURE], "curation.t2i.embedding.encoder.model: .* embeds no text"),
        ("dinov2", "tokenizer.semantic.pretrained={}", [], None),
        ("dinov2", "tokenizer.semantic.pretrained={}", [BY_PICTURE], "pretrained: .* embeds no text"),
        ("clip", "tokenizer.semantic.pretrained={}", [BY_PICTURE], None),
        ("dinov2-registers", "tokenizer.semantic.pretrained={}", [], "pretrained: .* cannot be a teacher"),
    ],
)
def test_a_misfit_is_one_line_before_anything_runs(tmp_path, family, setting, overrides, words):
    publish_encoder(tmp_path / "encoder", family)
    recipe, assets = folder_recipe(setting.replace("{}", str(tmp_path / "encoder")), *overrides)
    keys = assets.keys() & {"t2i/embedded", "t2i/topics", "subject/embedded", "tokenizer/joint"}
    jobs = {key: assets[key].settings(recipe, None) for key in sorted(keys)}
    if words is None:
        assert check_models(str(tmp_path), recipe, jobs, runs=False) == []
        return
    with pytest.raises(UserError, match=words) as error:
        check_models(str(tmp_path), recipe, jobs, runs=False)
    assert "\n" not in str(error.value)
