"""Check, before anything runs, that a recipe's published encoders support the tasks they are used for."""

from __future__ import annotations

from nextscale.infra.errors import UserError
from nextscale.jobs.common.encoders.encoder_kind import FIX, SEMANTIC_SETTING, published_config
from nextscale.jobs.curate.pictures.settings import EmbedSettings, TransformersEmbedder
from nextscale.jobs.curate.t2i.settings import TopicSettings
from nextscale.jobs.recipe import Recipe
from nextscale.model.exports.errors import blame_setting


def check_encoder(recipe: Recipe, settings: EmbedSettings | TopicSettings) -> None:
    """Validate the encoder of a stage that embeds images or topic names, without loading its weights.

    Raises:
        UserError: the encoder is unavailable or unsupported, or lacks the text tower that topics need.
    """
    name, setting, needs_text = settings.pretrained, SEMANTIC_SETTING, isinstance(settings, TopicSettings)
    if settings.embedding and isinstance(encoder := settings.embedding.encoder, TransformersEmbedder):
        is_subjects = not needs_text and encoder == recipe.curation.subject.encoder
        section = "curation.subject" if is_subjects else "curation.t2i.embedding"
        name, setting = encoder.model, f"{section}.encoder.model"
    with blame_setting(setting, FIX):
        if name is None or (config := published_config(name)) is None:
            return
        config.require_embeddings()
        if needs_text and not config.has_text:
            fix = "Use SigLIP or CLIP, or set curation.t2i.topics.by=caption"
            raise UserError(f"{config.name!r} embeds no text, which zero-shot topics need", setting, fix)
        if needs_text:
            config.text_tokenizer()
