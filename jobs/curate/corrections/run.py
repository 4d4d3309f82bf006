"""The stage <family>/corrected: apply the user's corrections to the curated documents.

Images are shared with the input. Without sharing, a tar without a corrected document is linked. The catalogue
has the rows of the input's catalogue. The stage's own rows are the input's kept records, and the records that
a correction has restored.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.errors import UserError
from nextscale.infra.families import BUILT_FROM
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.catalogue import CATALOGUE, RESTORED, Counts, count_rows
from nextscale.infra.outputs.document import Document, ImageSegment, TextSegment, format_id, parse_id
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output, Receipt, read_manifest, read_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.formats.tar_reader import CuratedTar
from nextscale.jobs.common.formats.tar_writer import get_known_images, link_tar, publish_documents
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.curate.behaviour import load_behaviour
from nextscale.jobs.curate.catalogue import merge, read_catalogue, set_column, with_stage
from nextscale.jobs.curate.corrections.follow import follow_records, list_listings
from nextscale.jobs.curate.corrections.labels import label_images
from nextscale.jobs.curate.corrections.log import Correction, is_current_edition, read_log
from nextscale.jobs.curate.corrections.outlines import place_all_texts
from nextscale.jobs.curate.corrections.restore import plan_restoring
from nextscale.jobs.curate.corrections.settings import CORRECTION, REJECTED_BY_USER, CorrectSettings
from nextscale.jobs.curate.corrections.texts import finish_texts
from nextscale.jobs.curate.corrections.wanted import select_rows
from nextscale.jobs.curate.faces.blur import blur_documents
from nextscale.jobs.curate.originals import Row
from nextscale.jobs.curate.redaction.apply import redact, redact_documents
from nextscale.jobs.curate.sharing import commit_documents, open_output

_CHANGES = "data/changes.parquet"
"""The table of rejected documents and changed texts. The stages of derived documents read it."""

_CHANGES_SCHEMA = pa.schema(
    [("sample_id", pa.uint64()), *((name, pa.string()) for name in ("sha256", "old", "new"))]
)
"""`sha256` is that of the document's last image. `old` and `new` are null if the document is rejected."""

_TEXT_COLUMNS = ("text", "instruction", "reasoning", "question", "answer", "opening")


def run(spec: JobSpec[CorrectSettings], report: Reporter) -> Manifest:
    """Reject, restore and rewrite the documents that the home's corrections name, and publish all documents.

    Raises:
        UserError: the file of corrections is damaged, or other corrections were applied in the meantime.
    """
    output, folder = open_output(spec, report), only_input(spec, spec.settings.documents)
    (corrections, followed), catalogue = _read_corrections(spec), read_catalogue(folder)
    behaviour = load_behaviour(spec.asset.partition("/")[0])
    restoring = plan_restoring(spec, catalogue, _choose_restored(catalogue, corrections, followed))
    rows = [row for unit in restoring for row in behaviour.list_rows(unit.payload)]
    labels = label_images(spec, catalogue, rows, corrections)
    labels |= {
        id_: {"task": one.task, "task_by": "correction"} for id_, one in corrections.items() if one.task
    }
    tars = [file for file in read_manifest(folder).files if file.path.endswith(".tar")]
    units = [Unit[Any](PurePosixPath(one.path).stem, one, max(1, one.rows)) for one in tars]
    units += (Unit(one.name, one.payload, one.size) for one in restoring)
    worker = _Corrector(
        spec, output, folder, _finish_all(spec, corrections), labels, _read_parent_changes(spec)
    )
    receipts = run_units(output, units, worker.correct_unit, report, spec.resources, noun="documents")
    changes = [change for receipt in receipts for change in receipt.metadata["changes"]]
    built = {id_ for receipt in receipts for id_ in receipt.metadata.get("restored", ())}
    restored = [
        row | {"unit": unit.name}
        for unit in restoring
        for row in behaviour.list_rows(unit.payload)
        if format_id(row["sample_id"]) in built
    ]
    if unmet := [row["source"] for row in rows if format_id(row["sample_id"]) not in built]:
        report.log(
            f"records that could not be restored: {len(unmet):,}, such as {unmet[0]}. A record needs a text, "
            "must not show a forgotten image, and must be unchanged in the source"
        )
    own, earlier = _correct_catalogue(catalogue, spec, changes, restored, labels)
    stored = [change | {"sample_id": parse_id(change["sample_id"])} for change in changes]
    files = [
        output.publish_table(CATALOGUE, merge([own, earlier])),
        output.publish_table(_CHANGES, pa.Table.from_pylist(stored, _CHANGES_SCHEMA)),
        *(file for receipt in receipts for file in receipt.files),
    ]
    done = Counter(own[CORRECTION].to_pylist())
    metrics = {
        RESTORED: done["restored"],
        "texts_changed": len({c["sample_id"] for c in changes if c["new"]}),
    }
    return commit_documents(spec, files, count_rows(own), metrics)


def _read_corrections(spec: JobSpec[CorrectSettings]) -> tuple[dict[int, Correction], dict[int, int]]:
    """Return the family's corrections by current sample id, and the stored id of each edited record."""
    assert spec.corrections is not None
    log, family = read_log(spec.corrections), spec.asset.partition("/")[0]
    if log.hashes.get(family) != spec.settings.corrections:
        raise UserError("other corrections were applied during the run", spec.corrections, "Run again")
    stored = log.applied.get(family, {})
    followed = follow_records(list_listings(family, spec.inputs), log.applied_identities[family])
    current = stored | {now: stored[then] for now, then in followed.items()}
    return place_all_texts(current, followed, spec.inputs[spec.settings.documents])[0], followed


def _choose_restored(
    catalogue: pa.Table, corrections: Mapping[int, Correction], followed: Mapping[int, int]
) -> set[int]:
    """Return the ids of the records to keep. If a record has gained copies since, only one copy is kept."""
    wanted = {id_ for id_, one in corrections.items() if one.decision == "keep"}
    rows = select_rows(catalogue, wanted & {*followed, *followed.values()})
    kept = {row["sample_id"] for row in rows if row["status"] == "kept"}
    absent = set(followed.values()) - {row["sample_id"] for row in rows}
    ranked = sorted(wanted - absent, key=lambda id_: (id_ in kept, id_ not in followed, id_))
    return set({followed.get(id_, id_): id_ for id_ in ranked}.values())


def _finish_all(spec: JobSpec[CorrectSettings], corrections: dict[int, Correction]) -> dict[int, Correction]:
    """Return the corrections with cleaned texts, and with the template around each caption."""
    if not is_current_edition(spec.settings.corrections):
        return corrections
    family, captions = spec.asset.partition("/")[0], spec.settings.captions
    template = captions.template if captions else None
    return {id_: finish_texts(one, family, template) for id_, one in corrections.items()}


def _read_parent_changes(spec: JobSpec[CorrectSettings]) -> dict[str, list[Row]]:
    """Return the changes of the documents from which this stage's documents were made.

    They are keyed as the documents refer to their parents: by sample id, or by an image's checksum for the
    in-context documents, which do not list their edits.
    """
    by_checksum, found = spec.asset.partition("/")[0] in BUILT_FROM, dict[str, list[Row]]()
    for folder in spec.inputs.get(spec.settings.parent or "", ()):
        for change in read_table(storage.join(folder, _CHANGES)).to_pylist():
            key = change["sha256"] if by_checksum else format_id(change["sample_id"])
            found.setdefault(key, []).append(change)
    return found


@dataclass(frozen=True)
class _Corrector:
    """A worker that corrects the documents of one tar, or restores some records to a new tar."""

    spec: JobSpec[CorrectSettings]
    output: Output
    folder: str
    corrections: Mapping[int, Correction]
    labels: Mapping[int, Row]
    parent_changes: Mapping[str, Sequence[Row]]

    def correct_unit(self, unit: Unit[Any]) -> Receipt:
        """Publish a unit's tar, unless it has no documents. The receipt lists the changes."""
        output, settings, tar = self.output, self.spec.settings, unit.payload
        if isinstance(tar, FileEntry):
            stored = CuratedTar(self.folder, tar.path)
            can_link = not get_known_images(output).size and storage.exists(stored.uri)
            if can_link and all(self._correct(one) == one for one in stored.iter_documents()):
                link_tar(stored.uri, storage.join(output.uri, tar.path))
                counts = Counts(total=tar.rows, kept=tar.rows)
                return Receipt(unit=unit.name, files=(tar,), counts=counts, metadata={"changes": []})
            originals = list(stored)
        else:
            assert settings.source is not None
            behaviour = load_behaviour(self.spec.asset.partition("/")[0])
            built = behaviour.build_documents(tar, settings.source, self.spec.forgotten)
            originals = list(blur_documents(redact_documents(built, settings.redact), settings.blur_faces))
        outcomes = [(one, self._correct(one), media) for one, media in originals]
        if not isinstance(tar, FileEntry):
            outcomes = [one for one in outcomes if one[1] and all(map(str.strip, _list_texts(one[1])))]
        kept = [(new, media) for _, new, media in outcomes if new]
        metadata: Row = {"changes": [one for old, new, _ in outcomes for one in _list_changes(old, new)]}
        if not isinstance(tar, FileEntry):
            metadata["restored"] = [format_id(one.sample_id) for one, _ in kept]
        files = (publish_documents(output, f"data/{unit.name}.tar", kept),) if kept else ()
        return Receipt(
            unit=unit.name, files=files, counts=Counts(total=len(kept), kept=len(kept)), metadata=metadata
        )

    def _correct(self, document: Document) -> Document | None:
        """Return a document with its corrected texts, or None if it or one of its parents is rejected."""
        parents = document.metadata.get("parents") or ()
        checksums = [one.sha256 for one in document.segments if isinstance(one, ImageSegment)]
        inherited = [one for key in (*parents, *checksums) for one in self.parent_changes.get(key, ())]
        own, *of_parents = (
            self.corrections.get(id_, Correction()) for id_ in (document.sample_id, *map(parse_id, parents))
        )
        if any(one.decision == "reject" for one in (own, *of_parents)) or not all(
            c["new"] for c in inherited
        ):
            return None
        segments = list(document.segments)
        if 0 in own.texts and not _list_texts(document):  # A clip without a caption gets one.
            segments.insert(0, TextSegment(text=""))
        texts = [(at, one) for at, one in enumerate(segments) if isinstance(one, TextSegment)]
        for number, (at, segment) in enumerate(texts):
            text = segment.text
            for old, new in dict.fromkeys((one["old"], one["new"]) for one in inherited if one["old"]):
                text = replace_phrase(text, old, new)
            if number in own.texts:
                text = redact(own.texts[number], self.spec.settings.redact)
            segments[at] = segment.model_copy(update={"text": text})
        labels = self.labels.get(document.sample_id, {})
        metadata = {name: labels.get(name, value) for name, value in document.metadata.items()}
        return document.model_copy(update={"segments": tuple(segments), "metadata": metadata})


def replace_phrase(text: str, old: str, new: str) -> str:
    """Replace a parent's text where a derived text quotes it, but not "a cat" in "a caterpillar"."""
    return re.sub(rf"(?<![A-Za-z0-9]){re.escape(old)}(?![A-Za-z0-9])", lambda _: new, text)


def _list_texts(document: Document) -> list[str]:
    return [one.text for one in document.segments if isinstance(one, TextSegment)]


def _list_changes(old: Document, new: Document | None) -> list[Row]:
    """Return the rows of `_CHANGES` for a document and its corrected version, which is None if rejected."""
    checksums = [one.sha256 for one in old.segments if isinstance(one, ImageSegment)]
    keys = {"sample_id": format_id(old.sample_id), "sha256": checksums[-1] if checksums else None}
    if new is None:
        return [keys | {"old": None, "new": None}]
    pairs = zip(_list_texts(old) or [""], _list_texts(new), strict=False)
    return [keys | {"old": before, "new": after} for before, after in pairs if before != after]


def _correct_catalogue(
    catalogue: pa.Table,
    spec: JobSpec[CorrectSettings],
    changes: Iterable[Row],
    restored: Sequence[Row],
    labels: Mapping[int, Row],
) -> tuple[pa.Table, pa.Table]:
    """Return this stage's catalogue rows, and the rows of the records that earlier stages have not kept."""
    by_id: dict[int, list[Row]] = {id_: [] for id_ in labels}
    for change in changes:
        by_id.setdefault(parse_id(change["sample_id"]), []).append(change)
    # The offsets into the tars no longer hold.
    catalogue = catalogue.drop_columns([name for name in ("offset",) if name in catalogue.column_names])
    catalogue = (
        catalogue if "stage" in catalogue.column_names else with_stage(catalogue, spec.settings.documents)
    )
    catalogue = set_column(catalogue, CORRECTION, [None] * len(catalogue), pa.string())
    is_kept = pc.equal(catalogue["status"], "kept")
    is_changed = pc.and_(is_kept, pc.is_in(catalogue["sample_id"], pa.array(by_id, pa.uint64())))
    is_restored = pc.is_in(catalogue["source"], pa.array([row["source"] for row in restored], pa.string()))
    parents = [parse_id(parent) for row in restored for parent in row.get("parents") or ()]
    is_restored = pc.or_(is_restored, pc.is_in(catalogue["sample_id"], pa.array(parents, pa.uint64())))
    rows = catalogue.filter(is_changed).to_pylist()
    for row in restored:
        detail = f"kept by a correction, against {row['reason'] or 'a filter'}"
        rows.append(row | {"status": "kept", "reason": None, "detail": detail, CORRECTION: "restored"})
    rows = [row | labels.get(row["sample_id"], {}) for row in rows]
    corrected = [_correct_row(row, by_id.get(row["sample_id"], [])) for row in rows]
    unchanged = catalogue.filter(pc.and_not(is_kept, is_changed))
    own = pa.concat_tables([unchanged, pa.Table.from_pylist(corrected, catalogue.schema)])
    return with_stage(own.drop_columns(["stage"]), spec.asset), catalogue.filter(
        pc.invert(pc.or_(is_kept, is_restored))
    )


def _correct_row(row: Row, changes: Sequence[Row]) -> Row:
    if any(change["new"] is None for change in changes):
        return row | {"status": "rejected", "reason": REJECTED_BY_USER, "unit": None, CORRECTION: "rejected"}
    for change in changes:
        for name in (name for name in _TEXT_COLUMNS if isinstance(row.get(name), str)):
            if row[name] == change["old"]:
                row = row | {name: change["new"]}
            elif name == "opening" and change["old"].split()[:3] == row[name].split()[:3]:
                row = row | {name: change["new"][: len(row[name])]}
    if row[CORRECTION] or not changes:
        return row
    return row | {"detail": "a correction changed its text", CORRECTION: "text"}
