"""Check the models that a recipe's training stages start from, before any training runs."""

from __future__ import annotations

from nextscale.infra.errors import UserError
from nextscale.infra.notices import Notice, warn
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.tokenize.tokenizer.pretrained import _blame_pretrained, _source, config_of
from nextscale.jobs.tokenize.tokenizer.pretrained_names import part_name
from nextscale.jobs.train.base_model import Base, base_of, find_base
from nextscale.jobs.train.start import _dialogue_warning, _require_trainable
from nextscale.model.transformer.config import TransformerConfig


def check_starts(recipe: Recipe) -> None:
    """Check the base model of every training stage, and warn about settings that differ from the base's.

    Raises:
        UserError: a base model is missing, was trained with other tokenizers, or cannot be trained as the
            recipe specifies.
    """
    # Each stage maps to the configuration of the base model that it descends from.
    configs: dict[str, TransformerConfig | None] = {}
    dialogues: dict[str, bool] = {}
    for name, stage in recipe.stages.items():
        found = stage.starts_from(configs)
        before = found[0] if found else None if stage.start_from else next(reversed(configs), None)
        if before:
            config, had_dialogue = configs[before], dialogues[before]
        elif base := base_of(name, stage.start_from, recipe.model, weights=False):
            _check_base(base, recipe)
            config, had_dialogue = base.config, base.config.dialogue
        else:
            config, had_dialogue = None, False
        _require_trainable(name, stage, recipe.model, config)
        if warning := _dialogue_warning(name, stage, had_dialogue):
            warn(Notice(warning))
        if stage.new_learning_rate and not stage.learning_rate:
            fix = "To train only the weights for images, use `trainable: new`"
            warn(Notice(f"stages.{name}: with a learning_rate of 0, no weights are updated. {fix}"))
        configs[name], dialogues[name] = config, stage.dialogue if stage.learning_rate else had_dialogue
    if recipe.reinforcement:
        config = next(reversed(configs.values()), None)
        if start := recipe.reinforcement.start_from:
            base = find_base("reinforcement.start_from", start, weights=False)
            base.require_tokenizers(
                recipe.model, config_of(recipe.tokenizer), _start_tokenizer_folder(recipe)
            )
            config = base.config
        if config and config.prefix_rank:
            fix = "Set it to null, or start from the model before reinforcement learning"
            raise UserError(
                "the model to start from has already had reinforcement learning", "reinforcement", fix
            )


def _check_base(base: Base, recipe: Recipe) -> None:
    tokenizer, model = recipe.tokenizer, recipe.model
    base.require_tokenizers(model, config_of(tokenizer), _start_tokenizer_folder(recipe))
    base.require_inputs(model)
    if (own := base.config.input_features) != model.input_features:
        warn(Notice(f"model.input_features: {base.name} keeps its own value. Set it to {own}"))
    # This is only a warning, because the recipe that trained the model's tokenizer may reproduce it exactly.
    if base.export and not _start_tokenizer_name(recipe):
        what = f"{base.name} will be refused unless the new image tokenizer turns out identical to its own"
        warn(Notice(f"{base.setting}: {what}. {base.tokenizer_fix}"))


def _start_tokenizer_name(recipe: Recipe) -> str | None:
    """Return the name of the existing image tokenizer that a recipe uses or fine-tunes, or None."""
    section = recipe.tokenizer
    stage = section.joint or section.pixel
    return section.pretrained or (stage.start_from if stage else None)


def _start_tokenizer_folder(recipe: Recipe) -> str | None:
    """Return the folder of the image tokenizer that a recipe starts from, or None if it has no such folder.

    Only tokenizers in nextscale's own format have one.
    """
    if (name := _start_tokenizer_name(recipe)) is None:
        return None
    with _blame_pretrained(), _source(part_name(name, "joint"), "joint", weights=False) as path:
        return str(path) if path.is_dir() else None
