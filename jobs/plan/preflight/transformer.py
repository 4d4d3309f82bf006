"""Check a recipe's transformer before any training runs, from configuration files and weight headers."""

from __future__ import annotations

from pathlib import Path

from nextscale.infra.errors import UserError
from nextscale.infra.notices import Notice, warn
from nextscale.jobs.common.models.load import NAME_A_BACKBONE, require_markers, sized_config
from nextscale.jobs.common.models.resolve import find_export
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.recipe import Recipe
from nextscale.model.exports.errors import blame_setting
from nextscale.model.exports.loading import MOST_PADDED
from nextscale.model.exports.resolve import text_tokenizer_of
from nextscale.model.exports.text_loading import load_text
from nextscale.model.hub import PIN, local_folder
from nextscale.model.text import has_vocabulary, same_ids
from nextscale.model.transformer.loading.architectures import decoder_fields
from nextscale.model.transformer.loading.backbone import check_backbone
from nextscale.model.transformer.loading.checkpoint import in_folder, weight_files


def check_transformer(recipe: Recipe, was_trained: bool = False) -> None:
    """Raise a `UserError` if the recipe's `model` cannot be trained as specified. No weights are downloaded.

    Args:
        was_trained: whether the home has already trained this `model`. If so, a mismatched text tokenizer
            gives only a warning, so that the training can continue.

    Raises:
        UserError: the architecture is unsupported, the local weights do not match it, the text tokenizer is
            not the model's, or a stage needs chat markers that the text tokenizer lacks.
    """
    model = recipe.model
    if conflict := _text_conflict(model):
        if not was_trained:
            raise conflict
        warn(Notice(str(conflict)))
    text = load_text(model.text_tokenizer)
    if any(stage.dialogue for stage in recipe.stages.values()):
        require_markers(text, "model.text_tokenizer")
    # The codebook's size does not matter here, because no text weight depends on it.
    config = sized_config(model, text, codebook_size=1, codebook_width=1)
    with blame_setting("model.pretrained", "Download the model again, or use another"):
        if model.pretrained and not find_export(model.pretrained):
            folder = local_folder(model.pretrained, weights=False)
            if _has_weights(folder):
                check_backbone(folder, config, model.pretrained)


def _has_weights(folder: Path) -> bool:
    """Return whether a folder has all of a model's weight files. The hub cache may have only their index."""
    try:
        return bool(weight_files(in_folder(folder), str(folder)))
    except ValueError:
        return False


def _text_conflict(model: Model) -> UserError | None:
    """Return an error if the text tokenizer's ids differ from the pretrained model's, and otherwise None.

    Raises:
        UserError: the model is unsupported.
    """
    if model.pretrained is None:
        return None
    with blame_setting("model.pretrained", NAME_A_BACKBONE):
        rows = None if find_export(model.pretrained) else decoder_fields(model.pretrained)["text_vocabulary"]
        if model.text_tokenizer == model.pretrained:
            return None
        given, own = load_text(model.text_tokenizer), text_tokenizer_of(model.pretrained)
        if rows is None or has_vocabulary(local_folder(own, weights=False)):
            fits = same_ids(given, load_text(own))
        else:  # The weights come without their tokenizer, so only the vocabulary size can be compared.
            fits = rows <= given.size * MOST_PADDED
    if fits and (rows is None or given.size <= rows):
        return None
    theirs, ours = (name.partition(PIN)[0] for name in (model.text_tokenizer, model.pretrained))
    what = f"{theirs!r} has different token ids from those that {ours!r} was trained on"
    fix = f"Remove this setting, or use --set model.text_tokenizer={ours}"
    return UserError(what, "model.text_tokenizer", fix)
