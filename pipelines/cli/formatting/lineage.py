"""Format the result of `nextscale trace` as JSON values, or as trees for the terminal.

A tree has the origin at the top, and everything made from it below. The argument `forgotten` maps the id of
each forgotten sample to the folders of the checkpoints that had already seen it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict
from typing import Any

from rich.markup import escape
from rich.tree import Tree

from nextscale.assets.home.history.removed_packs import is_removed
from nextscale.assets.lineage.ancestry import Fate
from nextscale.assets.lineage.checkpoints import Checkpoint, format_times
from nextscale.assets.lineage.trace import (
    CheckpointTrace,
    DocumentTrace,
    Packed,
    PackTrace,
    RecordTrace,
    Trace,
)
from nextscale.infra.outputs.catalogue import BASE_FIELDS
from nextscale.pipelines.api.console import title
from nextscale.pipelines.workspace.models.labels import Label, get_title

WORDS = ("shard", "url", "topic", "task", "subset", "maker", "subject", "subject_type", "width", "height")
"""The catalogue columns that a lineage tree shows in addition to all floating-point columns."""

SHOWN_PACKS = 8
"""The maximum number of packs listed on one line. A repeated document can be in many packs."""

Labels = Mapping[str, Label]

_BASE = {field.name for field in BASE_FIELDS}
_COLOURS = {"kept": "green", "rejected": "yellow", "errored": "red"}


def to_json(trace: Trace, forgotten: Mapping[str, Sequence[str]]) -> dict[str, Any]:
    """Convert a trace into JSON values, with sample ids as 16 hex digits and folders as URIs."""
    if isinstance(trace, RecordTrace):
        return {
            "kind": "record",
            "records": list(trace.records),
            "fates": [_fate(fate) | {"scores": _scores(fate)} for fate in trace.fates],
            "documents": [
                _fate(document.fate)
                | {
                    "forgotten": document.fate.sample_id in forgotten,
                    "seen_before": list(forgotten.get(document.fate.sample_id, ())),
                    "tokens": [asdict(row) for row in document.tokens],
                    "packs": [asdict(packed) for packed in document.packed],
                    "checkpoints": [asdict(checkpoint) for checkpoint in document.checkpoints],
                }
                for document in trace.documents
            ],
        }
    return {"kind": "pack" if isinstance(trace, PackTrace) else "checkpoint"} | asdict(trace)


def _fate(fate: Fate) -> dict[str, Any]:
    place = {"asset": fate.place.asset.key, "partition": fate.place.partition, "folder": fate.place.folder}
    said = {name: fate.row[name] for name in ("source", "status", "reason", "detail")}
    said |= {"plugins": list(fate.plugins)} if fate.plugins else {}
    return place | {"sample_id": fate.sample_id} | said | {"records": sorted(fate.records)}


def _scores(fate: Fate) -> dict[str, Any]:
    """Return a stage's measurements of a record, by column name.

    They are the scalar values in the record's catalogue row, except the columns that all catalogues have.
    """
    plain = (str, int, float, bool)
    return {name: value for name, value in fate.row.items() if name not in _BASE and isinstance(value, plain)}


def to_trees(
    trace: Trace, forgotten: Mapping[str, Sequence[str]], labels: Labels | None = None
) -> Iterator[Tree]:
    """Render a trace as rich trees: one for each source record, or a single tree for a pack or checkpoint."""
    if isinstance(trace, RecordTrace):
        yield from (_record_tree(record, trace, forgotten, labels or {}) for record in trace.records)
    else:
        yield (
            _pack_tree(trace, labels or {})
            if isinstance(trace, PackTrace)
            else _checkpoint_tree(trace, labels or {})
        )


def _record_tree(
    record: str, trace: RecordTrace, forgotten: Mapping[str, Sequence[str]], labels: Labels
) -> Tree:
    """Build the terminal tree that shows a source record's lineage.

    There is a branch for each family and record name derived from it, with one line per curation stage.
    """
    tree = Tree(f"[bold]{escape(record)}[/]")
    documents = {id(document.fate.row): document for document in trace.documents}
    chains: dict[tuple[str, str], list[Fate]] = {}
    for fate in trace.fates:
        if record in fate.records:
            family = fate.place.asset.key.partition("/")[0]
            chains.setdefault((family, fate.row["source"]), []).append(fate)
    for (family, source), chain in chains.items():
        name = family if record == source or record.endswith(f"/{source}") else f"{family} {source}"
        branch = tree.add(f"[cyan]{escape(name)}[/]")
        shown: dict[str, Any] = {}
        for fate in chain:
            node = branch.add(_fate_line(fate, shown))
            if (document := documents.get(id(fate.row))) is not None:
                _add_document(node, document, forgotten, labels)
    return tree


def _fate_line(fate: Fate, shown: dict[str, Any]) -> str:
    """Format a stage's decision on a record, with its reason and the measurements not yet in `shown`."""
    row, status = fate.row, fate.row["status"]
    why = f" {row['reason']}" if row["reason"] else ""
    detail = f" ({row['detail']})" if row["detail"] else ""
    figures = {
        name: f"{value:.4g}" if isinstance(value, float) else value
        for name, value in _scores(fate).items()
        if isinstance(value, float) or name in WORDS
    }
    new = [f"{name} {value}" for name, value in figures.items() if shown.get(name) != value]
    new += [f"by {plugin}" for plugin in fate.plugins if plugin not in shown]
    shown.update(figures | dict.fromkeys(fate.plugins))
    name = escape(title(fate.place.asset.key, fate.place.partition))
    said = f"{name}  [{_COLOURS[status]}]{status}{escape(why)}[/]{escape(detail)}"
    return f"{said}  [dim]{escape('  '.join(new))}[/]" if new else said


def _add_document(
    node: Tree, document: DocumentTrace, forgotten: Mapping[str, Sequence[str]], labels: Labels
) -> None:
    id_ = document.fate.sample_id
    mark = "  [red]forgotten[/]" if id_ in forgotten else ""
    tars = sorted({f"{row.tar}#{row.member}" for row in document.tokens})
    place = ", ".join(tars) or document.fate.place.folder
    branch = node.add(f"[bold]document {id_}[/]{mark}  [dim]{escape(place)}[/]")
    for row in document.tokens:
        name = escape(title(row.asset, row.partition))
        if row.status == "kept":
            branch.add(f"{name}  {row.tokens:,} tokens  [dim]{escape(row.file or row.folder)}[/]")
        else:
            branch.add(f"{name}  [{_COLOURS[row.status]}]{row.status} {escape(row.reason or '')}[/]")
    for packed in document.packed:
        _add_packed(branch, packed, document.checkpoints, labels)
    for folder in forgotten.get(id_, ()):
        branch.add(f"seen by  [dim]{escape(folder)}[/]")
    for checkpoint in document.checkpoints:
        if checkpoint.link != "packs" or is_removed(checkpoint.packs):
            _add_checkpoint(branch, checkpoint, labels)


def _add_packed(branch: Tree, packed: Packed, checkpoints: Iterable[Checkpoint], labels: Labels) -> None:
    """Add a node for the packs that hold a document, with the checkpoints trained on those packs."""
    if not packed.packs:
        branch.add(f"{packed.asset}  [yellow]{packed.status} {packed.reason or ''}[/]")
        return
    shown = [f"#{pack.number} [dim]{pack.file} row {pack.row}[/]" for pack in packed.packs[:SHOWN_PACKS]]
    more = f", and {len(packed.packs) - SHOWN_PACKS} more" if len(packed.packs) > SHOWN_PACKS else ""
    reason = f"[yellow]{packed.reason}[/] " if packed.reason else ""
    node = branch.add(f"{packed.asset}  {reason}{', '.join(shown)}{more}")
    for checkpoint in checkpoints:
        if checkpoint.link == "packs" and checkpoint.packs == packed.folder:
            _add_checkpoint(node, checkpoint, labels)


def _add_checkpoint(branch: Tree, checkpoint: Checkpoint, labels: Labels, has_reads: bool = True) -> None:
    """Add a node for a training. `has_reads` is false if no document or pack is being traced."""
    how = {"packs": checkpoint.describe_reads(), "prompts": "has its caption as a prompt"}.get(
        checkpoint.link
    )
    how = how or f"starts from {checkpoint.before[0]}"
    if has_reads and (checkpoint.link == "start" or checkpoint.inherited_reads != 0):
        how += f"; {checkpoint.describe_inherited_reads()}"
    how += f"  model {escape(get_title(checkpoint.folder, labels))}"
    node = branch.add(
        f"[bold]{checkpoint.asset}[/]{_stale(checkpoint)}  {how}  [dim]{escape(checkpoint.folder)}[/]"
    )
    if any(count != checkpoint.reads for _, count in checkpoint.reads_by_step):
        counts = (
            f"@{step} {format_times(count) if count else 'not yet'}"
            for step, count in checkpoint.reads_by_step
        )
        node.add(f"by checkpoint: {', '.join(counts)}")
    for asset, folder in checkpoint.evaluations:
        node.add(f"{asset}  [dim]{escape(folder)}[/]")


def _stale(checkpoint: Checkpoint) -> str:
    return " [yellow]stale[/]" * checkpoint.stale + " [yellow]unfinished[/]" * (not checkpoint.finished)


def _describe_epochs(checkpoint: Checkpoint) -> str:
    """Describe how much of its packs a training read: a percentage, or a number of epochs."""
    if checkpoint.epochs < 1:
        return f"read {checkpoint.epochs:.0%} of these packs"
    return f"read these packs {checkpoint.epochs:.3g} times"


def _pack_tree(trace: PackTrace, labels: Labels) -> Tree:
    place = f"{trace.place.file} row {trace.place.row}"
    head = f"{trace.asset}#{trace.place.number}[/]  {trace.tokens:,} tokens, {trace.cost:.4g} FLOPs"
    tree = Tree(f"[bold]{head}  [dim]{escape(place)}[/]")
    documents = tree.add(f"[cyan]{len(trace.documents)} documents[/]")
    for one in trace.documents:
        again = f"  copy {one.repeat + 1}" if one.repeat else ""
        source = escape(one.source)
        documents.add(f"{one.sample_id}  {one.family}  {one.tokens:,} tokens{again}  [dim]{source}[/]")
    for checkpoint in trace.checkpoints:
        _add_checkpoint(tree, checkpoint, labels)
    return tree


def _checkpoint_tree(trace: CheckpointTrace, labels: Labels) -> Tree:
    own = trace.checkpoint
    tree = Tree(f"[bold]{own.asset}[/]{_stale(own)}  [dim]{escape(own.folder)}[/]")
    packs = tree.add(f"{_describe_epochs(own)}  [dim]{escape(own.packs)}[/]")
    for family, share in trace.families.items():
        packs.add(f"{family}  {share:.1%} of the tokens")
    for name in own.before:
        tree.add(f"starts from {name}")
    for name, commit in trace.models.items():
        tree.add(f"made with {escape(name)}  [dim]{escape(commit)}[/]")
    for plugin in trace.plugins:
        tree.add(f"made with {escape(plugin)}")
    for asset, folder in own.evaluations:
        tree.add(f"{asset}  [dim]{escape(folder)}[/]")
    for later in trace.after:
        _add_checkpoint(tree, later, labels, has_reads=False)
    return tree
