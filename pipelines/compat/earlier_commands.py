"""Recognise a command that a home ran before release 0.5.0, so that running it again trains nothing.

Those releases left out a part of the fit as soon as a setting named one of certain keys, whatever its value.
"""

from __future__ import annotations

import math

from nextscale.assets.home.history.recipes import is_archived
from nextscale.infra.errors import UserError
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.common.recipe.merge import flatten, is_within
from nextscale.pipelines.compat.earlier_defaults import keep_earlier_defaults
from nextscale.pipelines.workspace.recipes.recipe_changes import list_changes
from nextscale.pipelines.workspace.recipes.recipe_draft import Draft

_MODEL = "model.preset model.pretrained"
_KEYS_OF_WHOLE_FIT = (
    "levels tokenizer.preset tokenizer.pretrained tokenizer.level tokenizer.semantic tokenizer.joint "
    "tokenizer.pixel.start_from tokenizer.decoder.start_from"
)
_KEYS_BY_PART = {
    "decoder": "tokenizer.decoder",
    "transformer": f"{_MODEL} stages.pretrain_256.start_from stages.alignment.min_workers",
    "workers": f"{_MODEL} stages.pretrain_256.workers stages.pretrain_256.min_workers "
    "stages.pretrain_256.zero_stage stages.pretrain_256.offload_optimizer",
    "held_out": "stages.alignment.packing.held_out stages.pretrain_256.packing.held_out stages.alignment= "
    "stages.alignment.packing=",
    "encoder": "curation.t2i.embedding curation.subject.encoder curation.subject.min_similarity "
    "curation.subject.max_similarity",
}
"""The keys that left out each part of a fit. A key that ends in `=` had to be set as a whole section."""

_PART_OF_RULE = dict.fromkeys(("cpu_transformer", "large_transformer", "no_alignment"), "transformer")
"""The part to which a rule of today's files belonged, if its name differs. `--fit` chooses such rules."""


def keep_earlier_reading(draft: Draft) -> Draft:
    """Return the draft as earlier releases read it, if the home has run it that way, or else unchanged.

    This also holds for such a command with further settings, whose earlier reading is nearer to the home's
    current recipe than today's.
    """
    if not (draft.is_named and draft.stored and draft.written.get("format") in ("1", "2")):
        return draft
    keys = [key for one in draft.given for key, value in flatten(one.value, one.key) if value is not None]
    keys += [f"{one.key}=" for one in draft.given]

    def is_set(sections: str) -> bool:
        return any(is_within(key, section) for key in keys for section in sections.split())

    fit, base = draft.layers.fit, draft.layers.recommendations
    if fit:
        parts = {
            name: one
            for name, one in fit.parts.items()
            if not is_set(_KEYS_BY_PART.get(_PART_OF_RULE.get(name, name), ""))
        }
        if is_set(_KEYS_OF_WHOLE_FIT):
            fit = fit.model_copy(update={"pixels": None, "parts": {}, "reason": "this home ran without it"})
        else:
            fit = fit.model_copy(update={"parts": parts})
    if base and is_set("replay replay="):
        base = base.model_copy(
            update={"values": {k: v for k, v in base.values.items() if k != "replay.share"}}
        )
    earlier = draft.with_layers(fit=fit, recommendations=base)
    return (
        earlier if earlier.layers != draft.layers and _was_run(earlier, draft, draft.stored.recipe) else draft
    )


def _was_run(earlier: Draft, today: Draft, stored: Recipe) -> bool:
    """Return whether a home has run a command's earlier reading, or one nearer to it than to today's."""
    distances = []
    for reading in (earlier, today):
        try:
            recipe = keep_earlier_defaults(reading, reading.resolve())[1]
        except UserError:
            return reading is today
        if reading is earlier and is_archived(today.home, recipe):
            return True
        distances.append(len(list_changes(stored, recipe)) if recipe.name == stored.name else math.inf)
    return distances[0] < distances[1]
