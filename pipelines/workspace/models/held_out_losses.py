"""Compare the held-out losses of two models on the documents that both have held out."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from nextscale.assets.home.history.removed_packs import is_removed
from nextscale.infra.outputs.manifest import find_manifest
from nextscale.pipelines.workspace.models.series import HELD_OUT_LOSS, read_series
from nextscale.pipelines.workspace.models.stored_model import StoredModel

if TYPE_CHECKING:
    from nextscale.jobs.train.held_out.by_document import DocumentLoss

_TOTAL = "held-out loss"
_RATIOS = {
    "held-out image loss": ("image_loss", "image_tokens"),
    "held-out text loss": ("text_loss", "text_tokens"),
    _TOTAL: ("weighted_loss", "weight"),
}
"""The fields of `DocumentLoss` whose sums give each loss, by the loss's title."""


@dataclass(frozen=True)
class HeldOutComparison:
    """The ways in which the held-out losses of two models can be compared."""

    incomparable: tuple[str, ...] = ()
    """The titles of the losses whose values, as the trainings measured them, must not be subtracted."""
    reason: str = ""
    """The end of a sentence about the two models that says why."""
    shared: Mapping[str, tuple[float, float]] = field(default_factory=dict)
    """The losses of both models on the documents that they share, by a title that counts the documents."""


def compare_held_out(first: StoredModel, second: StoredModel) -> HeldOutComparison:
    """Find out whether two models' held-out losses are comparable, and else compute some that are."""
    from nextscale.jobs.train.held_out.by_document import read_document_losses

    models, every = (first, second), tuple(_RATIOS)
    steps = [step for model in models if (step := _find_measured_step(model))]
    if len(steps) < 2:
        return HeldOutComparison()
    if have_other_tokenizers(first, second):
        return HeldOutComparison(
            every, "have different tokenizers, so their losses per token are not comparable"
        )
    one, other = (
        read_document_losses(model.place.folder, step) for model, step in zip(models, steps, strict=True)
    )
    weighs_alike = _get_reweighting(first) == _get_reweighting(second)
    if (first.packs and first.packs == second.packs) or _have_same_documents(first, one, second, other):
        reason = "weight the scales differently, so only their image and text losses are comparable"
        return HeldOutComparison() if weighs_alike else HeldOutComparison((_TOTAL,), reason)
    if one is None or other is None:
        unknown = (first if one is None else second).title
        return HeldOutComparison(
            every, f"may hold out different documents, and {unknown} has not recorded the loss of each"
        )
    if not (keys := sorted(one.keys() & other.keys())):
        return HeldOutComparison(every, "hold out no document in common, with the same texts and image sizes")
    ours, theirs = (_average([losses[key] for key in keys]) for losses in (one, other))
    count = f"{len(keys):,} shared document{'s' * (len(keys) > 1)}"
    shared = {
        f"{name} on {count}": (ours[name], theirs[name])
        for name in ours
        if name in theirs and (weighs_alike or name != _TOTAL)
    }
    reason = (
        f"hold out different documents ({len(one):,} and {len(other):,}), so they are compared on {count}"
    )
    return HeldOutComparison(every, reason, shared)


def have_other_tokenizers(first: StoredModel, second: StoredModel) -> bool:
    """Return whether two models have different image tokenizers or text tokenizers."""
    if first.packs and first.packs == second.packs:
        return False
    return _identify_tokenizers(first) != _identify_tokenizers(second)


def _find_measured_step(model: StoredModel) -> int | None:
    series = read_series(model.place.folder, [HELD_OUT_LOSS], max(model.step, default=None)).get(
        HELD_OUT_LOSS
    )
    return int(series.steps_N[-1]) if series else None


def _identify_tokenizers(model: StoredModel) -> object:
    manifests = map(find_manifest, model.place.upstream.get("tokenizer/joint", ()))
    weights = [
        file.sha256 for one in manifests if one for file in one.files if file.path.endswith(".safetensors")
    ]
    return weights, model.recipe.model.text_tokenizer


def _get_reweighting(model: StoredModel) -> float | None:
    stage = model.recipe.stages.get(model.stage)
    return stage.scale_reweight if stage else None


def _have_same_documents(
    first: StoredModel,
    one: Mapping[str, DocumentLoss] | None,
    second: StoredModel,
    other: Mapping[str, DocumentLoss] | None,
) -> bool:
    """Return whether two models were measured on the same documents, given their recorded losses if any."""
    ours, theirs = set(one or _hash_packed(first)), set(other or _hash_packed(second))
    return bool(ours) and ours == theirs


def _hash_packed(model: StoredModel) -> list[str]:
    """Hash the documents in a model's held-out packs, if those exist and all of them were measured."""
    from nextscale.jobs.common.formats.token_readers import PackReader
    from nextscale.jobs.train.held_out.by_document import MOST_HELD_OUT, hash_document

    if not model.packs or is_removed(model.packs) or not find_manifest(model.packs):
        return []
    reader = PackReader([model.packs], held_out=True)
    packs = range(len(reader) if len(reader) <= MOST_HELD_OUT else 0)
    return [hash_document(document) for pack in packs for document in reader[pack]]


def _average(losses: Sequence[DocumentLoss]) -> dict[str, float]:
    sums = {
        name: [sum(getattr(one, key) for one in losses) for key in keys] for name, keys in _RATIOS.items()
    }
    return {name: loss / weight for name, (loss, weight) in sums.items() if weight}
