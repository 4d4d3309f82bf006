"""List the files that a source selects, and store the use of each file's split in the listing."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain

from nextscale.infra.errors import UserError
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.outputs.splits import TRAIN
from nextscale.jobs.ingest.sources.listings.entries import Facts, SplitRule, add_facts
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.mapped.cells import has_column, list_columns
from nextscale.jobs.ingest.sources.names import is_page
from nextscale.jobs.ingest.sources.read import SAMPLE_ROWS, sample_cells
from nextscale.jobs.ingest.sources.selection import find_splits
from nextscale.jobs.ingest.sources.selection.cards import (
    CARD,
    Config,
    choose_configs,
    explain_unread_header,
    read_configs,
)
from nextscale.jobs.ingest.sources.selection.find_splits import FoundSplits
from nextscale.jobs.ingest.sources.selection.masks import find_masks
from nextscale.jobs.ingest.sources.selection.patterns import as_path, escape_brackets, matches_any
from nextscale.jobs.ingest.sources.selection.record_files import keep_records, list_record_files
from nextscale.jobs.ingest.sources.selection.split_names import find_keyword
from nextscale.jobs.ingest.sources.selection.split_uses import NO_SPLIT, SplitUses, choose_uses
from nextscale.jobs.ingest.sources.settings import (
    AnyTableSource,
    JsonlSource,
    Splits,
    WebDatasetSource,
    as_names,
)
from nextscale.jobs.ingest.sources.survey.file_types import MEDIA, TABLES, FileType, file_type, format_count
from nextscale.jobs.ingest.sources.survey.setting import Setting
from nextscale.jobs.ingest.sources.table_reader import FIRST_ROWS, first_rows, is_any_table
from nextscale.jobs.ingest.sources.tabular.columns import format_columns
from nextscale.jobs.ingest.sources.text_files.workbooks import CONVERSION, is_workbook

_MASK = "a mask of another image; `include` can select it"
_TARS_WITHOUT_SPLITS = (
    "all members are training data: folders such as test/ are only searched for if one of the first members "
    "of the first tar is in a split's folder"
)
_EXAMPLES = 5
_SAMPLED_SHARDS = 8


def list_selected(setting: Setting, files: Sequence[FileInfo]) -> Listing:
    """Split the files that a source selects into shards, and store with each file how its split is used.

    Raises:
        UserError: the reader refuses the files. Or a pattern, a configuration, a split or a column that the
            source names does not exist; the message then lists what exists.
    """
    choice = _FileChoice(setting, files)
    shards = setting.reader.list_shards(setting.source, choice.choose_tables())
    listing = shards if isinstance(shards, Listing) else Listing(shards)
    records = choice.choose_records(listing)
    if not records:
        return listing
    _require_columns(setting, listing, setting.source.where, "where")
    if workbooks := [file.uri for file in records.values() if is_workbook(file.uri)]:
        _add_to_files(listing, dict.fromkeys(workbooks, _to_json({"conversion": CONVERSION})))
    if (wanted := setting.source.splits) == "all":
        return listing
    given = wanted or Splits()
    found = _find_splits(setting, files, listing, records, choice.configs, given.column)
    uses = choose_uses(found.sizes if found else {NO_SPLIT: len(records)}, given, setting.key)
    if found:
        _apply_splits(setting, listing, records, found, uses, is_chosen=given.train is not None)
    elif isinstance(setting.source, WebDatasetSource):
        listing.notes.append(_TARS_WITHOUT_SPLITS)
    elif not setting.has_file_records:
        _note_searched_rows(listing, list(filter(is_any_table, records.values())))
    if not (found or setting.has_file_records or setting.kind == "pages"):
        _warn_about_topics(listing, records)
    return listing


def _warn_about_topics(listing: Listing, paths: Iterable[str]) -> None:
    """Warn about the tables that are trained on although their names contain a word such as `test`."""
    if named := [path for path in paths if find_keyword(path.rpartition("/")[2]) not in (TRAIN, None)]:
        listing.add_warning(
            f"{format_columns(named)}: taken for topics like the other files, and trained on. If they are "
            "test data, `exclude` them"
        )


def _note_searched_rows(listing: Listing, tables: Sequence[FileInfo]) -> None:
    """Add a note to a listing without splits if a column of splits may lie beyond the searched rows."""
    is_json = bool(tables) and file_type(tables[0].uri) is FileType.JSON
    if tables[1:] or (is_json and len(first_rows(tables[0])) == FIRST_ROWS):
        listing.notes.append(
            f"all rows are training data: the first {FIRST_ROWS} rows of the first table state no splits. "
            "If later rows do, set splits.column"
        )


@dataclass
class _FileChoice:
    """The choice of a source's files by `include`, `exclude`, the dataset card and the detection of masks."""

    setting: Setting
    files: Sequence[FileInfo]
    configs: Sequence[Config] = ()
    """The configurations of the dataset card that are read."""
    _other_configs: Sequence[Config] = ()
    _include: Sequence[str] = ()
    _exclude: Sequence[str] = ()
    _reasons: dict[str, str] = field(default_factory=dict)
    _unread: dict[str, FileInfo] = field(default_factory=dict)

    def __post_init__(self) -> None:
        source, card = self.setting.source, f"{self.setting.root.folder}/{CARD}"
        self._include, self._exclude = (
            [escape_brackets(pattern, map(self._path_of, self.files)) for pattern in as_names(patterns)]
            for patterns in (source.include, source.exclude)
        )
        is_excluded = matches_any(CARD, self._exclude)
        found = next((read_configs(one) for one in self.files if one.uri == card and not is_excluded), ())
        self.configs = choose_configs(found, source.config, f"{self.setting.key}.config")
        if source.config is None and self._includes_other_files():
            self.configs = found
        self._other_configs = [one for one in found if one not in self.configs]

    def choose_tables(self) -> Sequence[FileInfo]:
        """Return the files without the tables that are not chosen, which a reader might refuse.

        Images, videos and their captions stay for now, because a chosen table may refer to them.
        """
        source, kind = self.setting.source, self.setting.kind
        if not (source.include or source.exclude or self._other_configs) or kind == "uniworld":
            return self.files
        for file in self.files:
            path, type_ = self._path_of(file), file_type(file.uri)
            if kind == "pages":
                is_unread = bool(
                    self._find_reason(path) if is_page(path) else matches_any(path, self._exclude)
                )
            elif self.setting.has_file_records:
                is_unread = type_ not in MEDIA and matches_any(path, self._exclude)
            else:
                is_unread = type_ in TABLES and self._find_reason(path) is not None
            if is_unread:
                self._unread[path], self._reasons[file.uri] = file, str(self._find_reason(path))
        return [file for file in self.files if file.uri not in self._reasons]

    def choose_records(self, listing: Listing) -> dict[str, FileInfo]:
        """Remove the files of records that are not chosen from a listing, and return the others by path."""
        source = self.setting.source
        records = {self._path_of(file): file for file in list_record_files(self.setting, listing)}
        self._require_matches([*records, *self._unread])
        if source.include or source.exclude or self._other_configs:
            reasons = ((file.uri, self._find_reason(path)) for path, file in records.items())
            self._reasons |= {uri: reason for uri, reason in reasons if reason}
        if self.setting.kind == "folder" and self.setting.medium is FileType.IMAGE:
            self._leave_out_masks(records)
        card = f"{self.setting.root.folder}/{CARD}"
        if not source.include and (
            why := next((explain_unread_header(one) for one in self.files if one.uri == card), None)
        ):
            listing.add_warning(why)
        if self._other_configs:
            others = format_columns(one.name for one in self._other_configs)
            listing.notes.append(f"configuration {self.configs[0].name!r}; `config` can choose from {others}")
        if self._reasons:
            keep_records(self.setting, listing, self._reasons)
            listing.unselected |= self._reasons.keys()
            listing.ignored |= self._reasons
            records = {path: file for path, file in records.items() if file.uri not in self._reasons}
        return records

    def _includes_other_files(self) -> bool:
        """Return whether a pattern of `include` matches no file of the chosen configurations."""
        paths = map(self._path_of, self.files if self._include and self.configs else ())
        chosen = [path for path in paths if any(one.has(path) for one in self.configs)]
        return not all(any(matches_any(path, [pattern]) for path in chosen) for pattern in self._include)

    def _path_of(self, file: FileInfo) -> str:
        return as_path(file.uri[len(self.setting.root.folder) + 1 :])

    def _find_reason(self, path: str) -> str | None:
        """Return the reason why a file is not chosen, or None if it is."""
        if matches_any(path, self._exclude):
            return "matches `exclude`"
        if self._include and not matches_any(path, self._include):
            return "does not match `include`"
        if not any(one.has(path) for one in self.configs) and any(
            one.has(path) for one in self._other_configs
        ):
            return "in another configuration of the dataset card"
        return None

    def _require_matches(self, paths: Sequence[str]) -> None:
        """Raise a `UserError` if a pattern matches no file, since it is then probably mistyped."""
        for key, patterns in (("include", self._include), ("exclude", self._exclude)):
            for pattern in patterns:
                candidates = chain(paths, map(self._path_of, self.files) if key == "exclude" else ())
                if not any(matches_any(path, [pattern]) for path in candidates):
                    found = sorted(paths)[:: 1 + len(paths) // _EXAMPLES]
                    count = format_count(len(paths), "file")
                    fix = f"Correct it; {count} found, such as {format_columns(found)}"
                    raise UserError(f"{pattern!r} matches no file", f"{self.setting.key}.{key}", fix)

    def _leave_out_masks(self, records: Mapping[str, FileInfo]) -> None:
        masks = {path for path in find_masks(records) if records[path].uri not in self._reasons}
        # A pattern that selects masks without their photos asks for them.
        if self.setting.source.include:
            masks &= find_masks([path for path, file in records.items() if file.uri not in self._reasons])
        self._reasons |= {records[path].uri: _MASK for path in masks}


def _require_columns(setting: Setting, listing: Listing, columns: Iterable[str], key: str) -> None:
    """Raise a `UserError` if no sampled row has one of the columns that the source's `key` names."""
    source = setting.source
    missing = list(columns)
    found: dict[str, None] = {}
    shards = [*listing[: -1 : 1 + len(listing) // _SAMPLED_SHARDS], listing[-1]] if missing else []
    rows = 0
    for cells in chain.from_iterable(sample_cells(source, shard) for shard in shards):
        rows += 1
        missing = [column for column in missing if not has_column(cells, column)]
        found |= dict.fromkeys(list_columns(cells))
        if not missing:
            return
    if missing:
        fix = f"Correct it; columns found: {format_columns(found)}"
        if shards != list(listing) or rows >= SAMPLE_ROWS:
            fix += (
                f". Only the first {SAMPLE_ROWS} rows of {format_count(len(shards), 'shard')} were searched"
            )
        raise UserError(f"no column {missing[0]!r}", f"{setting.key}.{key}", fix)


def _apply_splits(
    setting: Setting,
    listing: Listing,
    records: Mapping[str, FileInfo],
    found: FoundSplits,
    uses: SplitUses,
    *,
    is_chosen: bool,
) -> None:
    """Store the uses of a source's splits with the listed files, and add a note that describes them.

    `is_chosen` says whether the user has named the splits to train on.
    """
    kinds = {name: find_keyword(name) for name, use in uses.uses.items() if use == TRAIN}
    if not is_chosen and (named := [name for name, kind in kinds.items() if kind not in (TRAIN, None)]):
        listing.add_warning(f"there is no training split, so {named[0]} is trained on; do not evaluate on it")
    listing.splits = uses.uses
    if set(uses.uses.values()) == {TRAIN}:
        return
    described = uses.describe(found.sizes if found.files else {})
    note = f"splits, from {found.evidence}: {described}. To change that, set {setting.key}.splits"
    listing.notes.insert(0, note)
    _store_uses(listing, records, found, uses)


def _find_splits(
    setting: Setting,
    files: Sequence[FileInfo],
    listing: Listing,
    records: Mapping[str, FileInfo],
    configs: Sequence[Config],
    column: str | None,
) -> FoundSplits | None:
    """Return the first evidence that gives several splits, or else the evidence of the paths, if any."""
    source, root = setting.source, setting.root.folder
    by_paths = None if column else find_splits.find_by_paths(list(records), configs, setting.has_file_records)
    if setting.kind == "pages" and not column:
        # A manual's chapters may be called `dev` or `testing`. They are splits only beside a `train`.
        return by_paths if by_paths and (source.splits or TRAIN in by_paths.sizes) else None
    if by_paths and by_paths.are_several:
        return by_paths
    held = {file.uri for shard in listing for file in shard.files}
    if setting.has_file_records:
        others = (file for file in files if file.uri not in held and file.uri not in listing.unselected)
        found = find_splits.find_by_lists(root, records, others, column, listing)
    elif isinstance(source, WebDatasetSource):
        found = None if column else find_splits.find_inside_tars(list(records.values()))
    else:
        found = find_splits.find_by_column(list(records.values()), column, listing)
    if column:
        return found or _assume_sidecars(setting, listing, column)
    if not (found and found.are_several) and isinstance(source, AnyTableSource | JsonlSource):
        columns = source.columns.media_names() if isinstance(source, AnyTableSource) else [source.image_key]
        named = (held | listing.companions) - {file.uri for file in records.values()}
        paths = (as_path(uri[len(root) + 1 :]) for uri in named)
        found = (find_splits.find_by_named_paths(paths, columns[-1]) if columns else None) or found
    return found if found and (found.are_several or not by_paths) else by_paths


def _assume_sidecars(setting: Setting, listing: Listing, column: str) -> FoundSplits:
    """Return the usual splits for a key that is in no table, after checking that the sidecars have it."""
    _require_columns(setting, listing, [column], "splits.column")
    return find_splits.assume_usual_splits(column)


def _store_uses(
    listing: Listing, records: Mapping[str, FileInfo], found: FoundSplits, uses: SplitUses
) -> None:
    """Add the use of its split, or the rule that gives each row's use, to each file of records."""
    if found.files:
        texts = {name: _to_json({"split": uses.encode_use(name)}) for name in found.sizes}
        facts = {file.uri: texts[found.files[path]] for path, file in records.items()}
    else:
        rule = SplitRule(column=found.column, others=uses.encode_use(NO_SPLIT))
        if found.folders:
            rule["folders"] = {folder: uses.encode_use(name) for folder, name in found.folders.items()}
        else:
            rule["values"] = {name: uses.encode_use(name) for name in found.sizes}
        facts = dict.fromkeys((file.uri for file in records.values()), _to_json({"split_by": rule}))
    _add_to_files(listing, facts)


def _add_to_files(listing: Listing, facts: Mapping[str, str]) -> None:
    """Add facts, given as JSON by location, to the files of a listing."""

    def add_to(files: Iterable[FileInfo]) -> tuple[FileInfo, ...]:
        return tuple(add_facts(file, facts[file.uri]) if file.uri in facts else file for file in files)

    listing[:] = [replace(shard, files=add_to(shard.files)) for shard in listing]


def _to_json(facts: Facts) -> str:
    return json.dumps(facts, sort_keys=True, separators=(",", ":"))
