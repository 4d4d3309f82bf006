"""What can be known about a recipe's transformer before anything trains, from small files and headers."""

from __future__ import annotations

from pathlib import Path

from nextscale.infra.errors import UserError
from nextscale.infra.notices import Notice, warn
from nextscale.jobs.models.errors import blaming
from nextscale.jobs.models.load import (
    MOST_PADDED,
    NAME_A_BACKBONE,
    load_text,
    require_markers,
    sized_config,
)
from nextscale.jobs.models.resolve import find_export, text_tokenizer_of
from nextscale.jobs.models.settings import Model
from nextscale.jobs.recipe import Recipe
from nextscale.model.hub import PIN, local_folder
from nextscale.model.text import has_vocabulary, same_ids
from nextscale.model.transformer.architectures import decoder_fields
from nextscale.model.transformer.backbone import check_backbone
from nextscale.model.transformer.checkpoint import in_folder, weight_files


def check_transformer(recipe: Recipe, was_trained: bool = False) -> None:
    """Refuse a `model` that cannot be trained as the recipe says. Weights are not downloaded.

    Args:
        was_trained: whether an earlier release already trained this `model`. Then another text tokenizer
            gives only a warning, so that the training can go on.

    Raises:
        UserError: the architecture is unsupported, the weights that are there do not fit it, the text
            tokenizer is not the model's, or a stage needs markers that it lacks.
    """
    model = recipe.model
    if conflict := _text_conflict(model):
        if not was_trained:
            raise conflict
        warn(Notice(str(conflict)))
    text = load_text(model.text_tokenizer)
    if any(stage.dialogue for stage in recipe.stages.values()):
        require_markers(text, "model.text_tokenizer")
    config = sized_config(model, text, codebook_size=1, codebook_width=1)  # no text weight depends on them
    with blaming("model.pretrained", "Download the model again, or use another"):
        if model.pretrained and not find_export(model.pretrained):
            folder = local_folder(model.pretrained, weights=False)
            if _has_weights(folder):
                check_backbone(folder, config, model.pretrained)


def _has_weights(folder: Path) -> bool:
    """Whether all files of weights are there. The cache may have only their index so far."""
    try:
        return bool(weight_files(in_folder(folder), str(folder)))
    except ValueError:
        return False


def _text_conflict(model: Model) -> UserError | None:
    """The error for a text tokenizer with other ids than those that the pretrained model was trained on.

    Raises:
        UserError: the model is unsupported.
    """
    if model.pretrained is None:
        return None
    with blaming("model.pretrained", NAME_A_BACKBONE):
        rows = None if find_export(model.pretrained) else decoder_fields(model.pretrained)["text_vocabulary"]
        if model.text_tokenizer == model.pretrained:
            return None
        given, own = load_text(model.text_tokenizer), text_tokenizer_of(model.pretrained)
        if rows is None or has_vocabulary(local_folder(own, weights=False)):
            fits = same_ids(given, load_text(own))
        else:  # weights without their tokenizer
            fits = rows <= given.size * MOST_PADDED
    if fits and (rows is None or given.size <= rows):
        return None
    theirs, ours = (name.partition(PIN)[0] for name in (model.text_tokenizer, model.pretrained))
    what = f"{theirs!r} has different token ids from those that {ours!r} was trained on"
    fix = f"Remove this setting, or use --set model.text_tokenizer={ours}"
    return UserError(what, "model.text_tokenizer", fix)
