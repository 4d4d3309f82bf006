"""Lay out the lineage of a record or a model as a graph of boxes in columns.

The template `graph.html` renders the boxes, and `static/graph.js` connects them with arrows.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from nextscale.assets.lineage.ancestry import Fate
from nextscale.assets.lineage.checkpoints import Checkpoint
from nextscale.assets.lineage.home import input_folders, is_first
from nextscale.assets.lineage.trace import Packed, RecordTrace
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import find_manifest
from nextscale.jobs.common.training.reporting.run_files import name_of
from nextscale.pipelines.pages.common.model_snapshot import view_as_model
from nextscale.pipelines.pages.common.snapshot import Snapshot
from nextscale.pipelines.pages.site import link
from nextscale.pipelines.pages.training.training_table import describe_base, find_base_folder
from nextscale.pipelines.workspace.models.labels import Label, get_title
from nextscale.pipelines.workspace.models.stored_model import StoredModel

_PACKS_SHOWN = 5
_READS_SHOWN = 6

_HELD_OUT_TEXTS = {
    "held_out": "held out for validation",
    "near_held_out": "set aside, because it shows held-out content",
    "test_copy": "set aside, because it shows an image or a text of the test split",
}
"""The text for each reason of packing that keeps a sound document out of training, to protect validation."""


@dataclass(frozen=True)
class Entry:
    """One line in a box. Its `state`, such as `kept` or `rejected`, chooses its colour."""

    text: str
    url: str | None = None
    state: str = ""
    detail: str = ""


@dataclass
class Box:
    """A node of a lineage graph, with the keys of the boxes from which arrows lead to it."""

    key: str
    title: str
    url: str | None = None
    state: str = ""
    entries: list[Entry] = field(default_factory=list)
    inputs: set[str] = field(default_factory=set)


Graph = dict[str, list[Box]]
"""The boxes of a graph, by the title of their column, from left to right."""


def build_record_graph(
    home: Snapshot, trace: RecordTrace, models: Sequence[StoredModel], labels: Mapping[str, Label]
) -> Graph:
    """Lay out a record's path: from its source file, through each family's curation and packs, to models."""
    sources = [_build_file_box(record) for record in trace.records]
    families = _build_curation_boxes(home, trace.fates)
    current = {place.folder for place in home.places}
    packed: dict[str, list[tuple[str, Packed]]] = defaultdict(list)
    trained = defaultdict[str, dict[str, tuple[str, Checkpoint]]](dict)
    for document in trace.documents:
        family = families[_get_family(document.fate)]
        for row in (row for row in document.tokens if row.status != "kept"):
            family.entries.append(Entry("tokens", state=row.status, detail=row.reason or ""))
        for one in document.packed:
            packed[one.folder].append((family.key, one))
        for checkpoint in document.checkpoints:
            trained[checkpoint.folder][document.fate.sample_id] = family.key, checkpoint
    packs = [_build_packs_box(folder, some, folder in current) for folder, some in packed.items()]
    seen = [
        _build_trained_box(model, trained[model.place.folder], labels)
        for model in models
        if model.place.folder in trained
    ]
    # Packs in the order of their models keep the arrows from crossing.
    packs.sort(
        key=lambda box: next((n for n, model in enumerate(seen) if box.key in model.inputs), len(seen))
    )
    return {"Source": sources, "Curation": list(families.values()), "Packs": packs, "Models": seen}


def _build_file_box(record: str) -> Box:
    """Build the box of a source record, with its file's name as the title and its folder below."""
    folder = record.partition("#")[0].rpartition("/")[0] if storage.is_absolute(record) else ""
    return Box(
        f"source {record}", record.removeprefix(f"{folder}/"), entries=[Entry(f"in {folder}")] * bool(folder)
    )


def _get_family(fate: Fate) -> str:
    return fate.place.asset.key.partition("/")[0]


def _build_curation_boxes(home: Snapshot, fates: Sequence[Fate]) -> dict[str, Box]:
    """Build one box for each family, with a line for each outcome of each of its stages."""
    family_of = {fate.place.folder: _get_family(fate) for fate in fates}
    current = {place.folder for place in home.places}
    outcomes: dict[tuple[str, str, str], list[Fate]] = defaultdict(list)
    boxes: dict[str, Box] = {}
    for fate in fates:
        box = boxes.setdefault(_get_family(fate), Box(_get_family(fate), _get_family(fate)))
        if is_first(fate.place):
            box.inputs |= {f"source {record}" for record in fate.records}
        box.inputs |= {family_of[one] for one in input_folders(fate.place) if one in family_of} - {box.key}
        outcomes[fate.place.asset.key, fate.row["status"], fate.row["reason"] or ""].append(fate)
    for (key, status, reason), same in outcomes.items():
        now = [fate for fate in same if fate.place.folder in current]
        first, count = (now or same)[0], len({fate.row["source"] for fate in same})
        url = link(f"/record/{key}", drop=first.place.partition, source=first.row["source"])
        details = [reason, f"{count} records" * (count > 1), "in an earlier run" * (not now)]
        entry = Entry(key.partition("/")[2], url if now else None, status, ", ".join(filter(None, details)))
        boxes[_get_family(first)].entries.append(entry)
    written = {
        _get_family(fate) for fate in fates if fate.place.asset.tokens and fate.row["status"] == "kept"
    }
    for family in boxes.keys() - written:
        if any(entry.state != "kept" for entry in boxes[family].entries):
            boxes[family].state = "rejected"
            boxes[family].entries.sort(key=lambda entry: entry.state != "kept")  # The path ends at the rule.
    return boxes


def _build_packs_box(folder: str, packed: Sequence[tuple[str, Packed]], is_current: bool) -> Box:
    numbers = sorted({pack.number for _, one in packed if one.status == "kept" for pack in one.packs})
    shown = ", ".join(map(str, numbers[:_PACKS_SHOWN])) + ", …" * (len(numbers) > _PACKS_SHOWN)
    reasons = Counter(one.reason or one.status for _, one in packed if one.status != "kept")
    entries = [Entry(f"pack {shown}", state="kept")] * bool(numbers)
    for reason, n in reasons.items():
        state = "held-out" if reason in _HELD_OUT_TEXTS else "rejected"
        entries.append(Entry(_HELD_OUT_TEXTS.get(reason, reason), None, state, f"({n} documents)" * (n > 1)))
    is_held_out = any(reason in _HELD_OUT_TEXTS for reason in reasons)
    entries += [Entry("from an earlier run")] * (not is_current)
    key, inputs = packed[0][1].asset, {family for family, _ in packed}
    return Box(
        folder,
        key,
        link(f"/assets/{key}") if is_current else None,
        "" if numbers else "held-out" if is_held_out else "rejected",
        entries,
        inputs,
    )


def _build_trained_box(
    model: StoredModel, documents: Mapping[str, tuple[str, Checkpoint]], labels: Mapping[str, Label]
) -> Box:
    """Build a model's box, given the family of each of the record's documents and how the model read it."""
    box = _build_model_box(model, labels)
    trained = sorted(documents.values(), key=lambda pair: not pair[1].reads)
    for family, checkpoint in trained:
        texts = {"packs": [checkpoint.describe_reads()], "prompts": ["as a prompt"]}.get(checkpoint.link, [])
        if checkpoint.link == "start" or checkpoint.inherited_reads != 0:
            texts.append(checkpoint.describe_inherited_reads())
        box.inputs |= {checkpoint.packs} if checkpoint.link == "packs" else set()
        box.entries.append(Entry(f"{family}: " * (len(trained) > 1) + "; ".join(texts)))
    if len(box.entries) > _READS_SHOWN:
        box.entries[_READS_SHOWN:] = [Entry(f"and {len(box.entries) - _READS_SHOWN} more documents")]
    return box


def _build_model_box(model: StoredModel, labels: Mapping[str, Label]) -> Box:
    folder = model.place.folder
    url, entries = (
        link("/training/model", name=name_of(folder)),
        [Entry("unfinished")] * (not model.place.manifest),
    )
    return Box(folder, get_title(folder, labels), url, "model", entries, {find_base_folder(model) or ""})


def build_model_graph(
    home: Snapshot, model: StoredModel, models: Sequence[StoredModel], labels: Mapping[str, Label]
) -> Graph:
    """Lay out a model's origin: its data sources with their shares, its base, and the models based on it."""
    folder, own = model.place.folder, _build_model_box(model, labels)
    own.state, own.url = "model chosen", None
    sources, inputs = _build_source_boxes(home, model), []
    if sources and model.packs and (manifest := find_manifest(model.packs)):
        counts = f"{manifest.counts.kept:,} documents in {manifest.metadata['packs']:,} packs"
        inputs.append(
            Box(model.packs, f"packs/{model.stage}", None, "", [Entry(counts)], {one.key for one in sources})
        )
    if base := describe_base(model, labels):
        stored = find_base_folder(model)
        url = link("/training/model", name=name_of(stored)) if stored else None
        inputs.append(
            Box(
                stored or "base",
                base,
                url,
                "model",
                [Entry("before the data changed" if model.resumed_steps else "base model")],
            )
        )
    own.inputs = {box.key for box in inputs}
    later = [_build_model_box(one, labels) for one in models if find_base_folder(one) == folder]
    return {"Data": sources, "Inputs": inputs, "This model": [own], "Based on it": later}


def _build_source_boxes(home: Snapshot, model: StoredModel) -> list[Box]:
    """Build a box for each part of a model's mixture, with its share and links to its records."""
    manifest, recipe = find_manifest(model.packs) if model.packs else None, model.stored.recipe
    portions = recipe.stages[model.stage].portions if recipe and model.stage in recipe.stages else {}
    shares: dict[str, float] = manifest.metadata.get("mixture", {}) if manifest else {}
    try:
        documents = view_as_model(home, model.name).document_stages()
    except UserError:  # The model read no packs, or its data was removed.
        documents = []
    boxes = []
    for name, share in sorted(shares.items(), key=lambda pair: -pair[1]):
        family = (portions[name].family if name in portions else None) or name
        entries = [Entry(f"{share:.0%} of the tokens")]
        if source := recipe and {str(key): one for key, one in recipe.sources.given().items()}.get(family):
            entries.append(Entry(f"from {getattr(source, 'uri', None) or source.kind}"))
        stages = [one.key for one in documents if one.family == family]
        for key in stages:
            text = "Browse its training records" + f" in {key}" * (len(stages) > 1)
            entries.append(Entry(text, link(f"/data/{key}", model=model.name)))
        boxes.append(Box(f"data {name}", name, entries=entries))
    return boxes
