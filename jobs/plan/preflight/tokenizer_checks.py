"""Check a recipe's image tokenizer against its levels and settings, before any work."""

from __future__ import annotations

from nextscale.infra.errors import UserError
from nextscale.infra.notices import Notice, warn
from nextscale.jobs.common.models.load import preset_config
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.tokenize.tokenizer.check import require_codebook, require_level
from nextscale.jobs.tokenize.tokenizer.pretrained import config_of
from nextscale.jobs.tokenize.tokenizer.settings import Tokenizer
from nextscale.model.levels import Level
from nextscale.model.scales import var
from nextscale.model.tokenizer import TokenizerConfig
from nextscale.model.tokenizer.dictionary import SCALES


def check_tokenizer(recipe: Recipe) -> None:
    """Validate a recipe's image tokenizer against every level in use, without loading any weights.

    Raises:
        UserError: the tokenizer is unavailable or unsupported, or its stride or codebook does not suit the
            recipe.
    """
    config = config_of(recipe.tokenizer)
    _require_semantic_patches(recipe.tokenizer, config)
    measured = recipe.tokenizer_evaluation.levels or ()
    for level in dict.fromkeys([*recipe.tokenizer_levels, *recipe.image_levels, *measured]):
        require_level(config, level, recipe.levels[level])
        if config.residual_convolutions:
            _warn_of_other_schedules(level, recipe.levels[level])
    if recipe.image_levels:
        require_codebook(config, recipe.tokens.self_correction.top_k)
    if recipe.tokenizer.codebook_fit == "dictionary" and not recipe.tokenizer.is_frozen:
        _require_dictionary(recipe, config)


def _require_semantic_patches(tokenizer: Tokenizer, config: TokenizerConfig) -> None:
    """Check that the tokenizer's stride equals the patch size of the semantic encoder that the recipe trains.

    That encoder always has the preset's patch size, even if `sizes` changes the stride.
    """
    if "joint" not in tokenizer.trainings or tokenizer.semantic.pretrained:
        return
    if config.stride != (patch := preset_config(tokenizer.semantic_preset).stride):
        what = f"the stride is {config.stride} pixels, but the semantic encoder has patches of {patch}"
        fix = "Keep the preset's stride, leave out `joint`, or set tokenizer.semantic.pretrained"
        raise UserError(what, "tokenizer.sizes", fix)


def _require_dictionary(recipe: Recipe, config: TokenizerConfig) -> None:
    """Check the conditions for `codebook_fit: dictionary`: the preset, two scales, and no self-correction.

    A dictionary has a single code for its first scale, and its second scale needs no finer scale after it.
    """
    if config.unit_codes or config.semantic_width:
        what = "a dictionary needs the preset scenes or photo, and no semantic branch"
        raise UserError(what, "tokenizer.codebook_fit", "Change the preset, and leave out `joint`")
    for name in (*recipe.tokenizer_levels, *recipe.image_levels):
        if any(len(one.grids) != SCALES for one in recipe.levels[name].schedules()):
            what = f"a dictionary needs {SCALES} scales"
            raise UserError(what, f"levels.{name}.schedule", "Use one such as [1, 6]")
    if recipe.image_levels and recipe.tokens.self_correction.probability:
        what = "self-correction needs alternative codes, but a dictionary has only one for the first scale"
        raise UserError(what, "tokens.self_correction.probability", "Set it to 0")


def _warn_of_other_schedules(name: str, level: Level) -> None:
    """Warn if a level uses other scales than those that VAR's residual convolutions were trained for.

    Other scales work only as far as the convolutions generalise.
    """
    own = (var(256), var(512), var(1024))
    if not {one.grids for one in level.schedules()} <= {one.grids for one in own}:
        nearest = min(own, key=lambda one: abs(one.width * one.height - level.pixels))
        what = "VAR's and Switti's tokenizers were trained on other scales, and may reconstruct these worse"
        fix = f"Use `schedule: {[side for side, _ in nearest.grids]}`, or look at evaluation/tokenizer"
        warn(Notice(f"levels.{name}: {what}. {fix}"))
