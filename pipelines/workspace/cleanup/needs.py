"""Decide what a home still needs. `clean`, each of its options and a purge ask `Needs` before they delete.

Something is needed for one of three reasons:

1. The current recipe, or one of its variants, uses it.
2. It is in the lineage of a model that is kept.
3. It is the last copy of a record whose source cannot be read now (see `source_access.py`). Only naming that
   source lifts this reason.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

from nextscale.assets.graph import job_assets
from nextscale.assets.home.history.origins import find_replaced_inputs
from nextscale.assets.home.images.checksum_set import ChecksumSet
from nextscale.assets.home.images.contents import iter_contents, list_sizes
from nextscale.assets.home.images.references import locate_output
from nextscale.assets.home.images.restoring import find_unreadable_tars
from nextscale.assets.home.images.sharing import writes_documents
from nextscale.assets.home.locate import Place, describe
from nextscale.assets.lineage.by_content import IMPORTED_RECORDS, get_key, is_download
from nextscale.assets.partitions import partition_keys
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import MANIFEST
from nextscale.jobs.common.fingerprints.places import map_places
from nextscale.jobs.common.formats.tar_index import DAMAGED, IMAGES, Member, with_suffix
from nextscale.jobs.common.training.checkpoints.files import folder_of
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.workspace.cleanup.source_access import SourceAccess, UnreadableSource
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models.stored_model import StoredModel
from nextscale.pipelines.workspace.recipes.variants import runs_of


@dataclass(frozen=True)
class LastCopies:
    """The outputs that have the last copies of some records, and the sources that cannot give these back."""

    outputs: frozenset[str] = frozenset()
    """The folders of these outputs, and of their inputs, which name the records."""
    sources: tuple[UnreadableSource, ...] = ()


class Needs:
    """The outputs and images that a home needs at one moment."""

    def __init__(
        self, workspace: Workspace, models: Sequence[StoredModel], given_up: Collection[str] = ()
    ) -> None:
        """Survey a home.

        Args:
            models: the models that are kept.
            given_up: the sources whose last copies the user has allowed to delete.

        Raises:
            UserError: a name in `given_up` is no source of the home.
        """
        self._workspace, self._models, self._stored = workspace, models, workspace.stored()
        self._recipes = [run.recipe for run in runs_of(workspace.recipe, workspace.home)]
        self._current = [Workspace(workspace.home, recipe).places() for recipe in self._recipes]
        self._inputs = {
            one.place.folder: [_output_of(folder) for some in one.place.inputs.values() for folder in some]
            for one in self._stored
        }
        self._starts = _collect_named_paths([*self._recipes, *(model.recipe for model in models)])
        self._access = SourceAccess(workspace, self._stored, given_up)

    @cached_property
    def lineage(self) -> set[str]:
        """The folders of the kept models, and of everything that they were built from."""
        return self._add_inputs(one for model in self._models for one in model.needs())

    def find_removable(self, outputs: Collection[str]) -> list[str]:
        """Return the output folders that neither the recipe nor a kept model needs, each before its inputs.

        The caller must still ask `find_last_copies`.
        """
        named = (one for one in outputs for start in self._starts if f"{start}/".startswith(f"{one}/"))
        needed = self.lineage | self._add_inputs(
            [*named, *(one.folder for some in self._current for one in some)]
        )
        # Keep the evaluations of the kept models, but not the other inputs of those evaluations.
        for place in (one.place for one in self._stored if one.place.asset.group == "evaluation"):
            trainings = [
                one for key, some in place.upstream.items() if key.startswith("training/") for one in some
            ]
            if trainings and needed.issuperset(map(_output_of, trainings)):
                needed.add(place.folder)
        order = {one.place.folder: number for number, one in enumerate(self._stored)}
        return sorted(set(outputs) - needed, key=lambda folder: (-order.get(folder, len(order)), folder))

    def find_removable_checkpoints(self, checkpoints: Iterable[str], removed: Collection[str]) -> list[str]:
        """Return the checkpoints that may be deleted from the finished trainings that are not `removed`.

        The checkpoints of a pinned model, and a checkpoint that another training starts from, are left out.
        """
        staying = [one for one in self._stored if one.place.folder not in removed]
        starts = self._starts | _collect_named_paths(one.recipe for one in staying if one.recipe)
        phases = (one for model in self._models for one in model.phases()[:-1])
        starts |= {folder_of(one.place.folder, *one.step) for one in phases}
        # An unfinished training may resume from the checkpoints in any sibling folder, and a later stage may
        # start from a checkpoint.
        places = [*(one for some in self._current for one in some), *(one.place for one in staying)]
        busy = {place.folder.rpartition("/")[0] for place in places if not place.manifest}
        busy |= {
            storage.join(self._workspace.home, "checkpoints", start.partition("@")[0])
            for start in starts
            if "@" in start and "/" not in start
        }
        done = {one.place.folder for one in staying if one.place.folder.rpartition("/")[0] not in busy}
        done -= {model.place.folder for model in self._models if model.label.pinned}
        return sorted(one for one in checkpoints if _output_of(one) in done and one not in starts)

    def find_prunable(self, removed: Collection[str]) -> tuple[list[str], list[str]]:
        """Return the outputs with images that only earlier models need, and the other outputs with images.

        The caller must still ask `find_last_copies`.

        Raises:
            UserError: curation is not finished, so it is unknown which images have left the dataset.
        """
        whole = self._add_inputs(one.place.folder for one in self._models if one.label.pinned)
        drops, built = self._workspace.drops(), {one.place.asset.key for one in self._stored}
        for recipe, current in zip(self._recipes, self._current, strict=True):
            places = {(one.asset.key, one.partition): one for one in current}
            for asset in (one for one in job_assets(recipe) if writes_documents(one) and one.key in built):
                for partition in partition_keys(asset.partitioning, asset.levels, drops[asset.family]) or [
                    None
                ]:
                    place = places.get((asset.key, partition))
                    if not (place and place.manifest) or find_unreadable_tars(place):
                        what = "is not up to date, so the images that have left the dataset are unknown"
                        raise UserError(what, describe(asset.key, partition), "Run the recipe first")
                    whole.add(place.folder)
        documents = (one.place for one in self._stored if writes_documents(one.place.asset))
        kept = {one.folder for one in documents if one.asset.has_images and "/fetched" not in one.asset.key}
        kept -= set(removed)
        return sorted(kept - whole), sorted(kept & whole)

    def find_replaced_inputs(self) -> tuple[list[Place], set[str]]:
        """Return the current outputs whose provenance names replaced inputs, and those inputs' ancestry.

        Once an output is stale, a model's lineage follows its stored provenance. That must therefore name the
        current inputs before the replaced inputs are deleted.
        """
        project = self._workspace.project()
        places = [one.place for one in self._stored if one.is_current]
        replaced = storage._concurrently(lambda one: find_replaced_inputs(project, one), places, project.home)
        outdated = [place for place, some in zip(places, replaced, strict=True) if some]
        return outdated, self._add_inputs(one for some in replaced for one in some)

    def find_last_copies(self, folders: Collection[str]) -> LastCopies:
        """Return the outputs that must keep their images, among some that would be removed or pruned.

        Of several outputs with the same last copies, the newest finished one is chosen.
        """
        home = self._workspace.home
        if not any(one.startswith(f"{home}/curated/") for one in folders):
            return LastCopies()
        files, going = list_sizes(storage.join(home, "curated"), storage.join(home, IMAGES)), set(folders)
        by_output: dict[str, dict[str, int]] = {}
        for uri, size in files.items():
            if uri.startswith(f"{home}/curated/") and re.search(
                rf"\.(tar|index|purged)$|{IMPORTED_RECORDS}$", uri
            ):
                by_output.setdefault(locate_output(uri), {})[uri] = size
        at_risk = {
            one: found for one in going & by_output.keys() if (found := self._access.find_unreadable(one))
        }
        if not at_risk:
            return LastCopies()
        elsewhere = ChecksumSet()
        for folder in (one for one in by_output.keys() - going if f"{one}/{MANIFEST}" in files):
            for records in _iter_intact_records(by_output[folder], files):
                elsewhere.add(records)
        held = []
        for folder in sorted(at_risk, key=lambda one: _rank_holder(one, files)):
            own = [one for records in _iter_intact_records(by_output[folder], files) for one in records]
            if _is_copy_of_source(folder) or not elsewhere.contains(own).all():
                held.append(folder)
                elsewhere.add(own)
        sources = sorted({source for one in held for source in at_risk[one]})
        return LastCopies(frozenset(self._add_inputs(held) & going), tuple(sources))

    def find_unreadable_sources(self) -> list[UnreadableSource]:
        """Return the recipe's unreadable sources. With one, any unused shared image may be a last copy."""
        return self._access.find_unreadable()

    def _add_inputs(self, folders: Iterable[str]) -> set[str]:
        """Return some output folders, together with all outputs that they were built from."""
        found, pending = set[str](), list(folders)
        while pending:
            if (folder := pending.pop()) not in found:
                found.add(folder)
                pending += self._inputs.get(folder, ())
        return found


def _is_copy_of_source(folder: str) -> bool:
    """Return whether an output has downloads or a plug-in's records. No index lists their checksums."""
    return is_download(folder) or "/imported/" in folder.rpartition("/curated/")[2]


def _iter_intact_records(own: Mapping[str, int], files: Mapping[str, int]) -> Iterator[list[Member]]:
    """Yield the readable images of each tar among an output's files, and its documents that have no image."""

    def is_intact(member: Member) -> bool:
        if member.tar is None:
            return not member.is_pruned
        return files.get(member.tar) == member.tar_size and with_suffix(member.tar, DAMAGED) not in files

    for index in iter_contents({uri: size for uri, size in own.items() if not is_download(uri)}):
        illustrated = {get_key(one) for one in index.members if not one.is_document}
        records = (one for one in index.members if not (one.is_document and get_key(one) in illustrated))
        yield list(filter(is_intact, records))


def _rank_holder(folder: str, files: Collection[str]) -> tuple[float, str]:
    """Return a key that sorts finished outputs first, and among them the newest first."""
    manifest = f"{folder}/{MANIFEST}"
    return -storage.modified(manifest).timestamp() if manifest in files else 0, folder


def _collect_named_paths(recipes: Iterable[Recipe]) -> set[str]:
    """Return every name of weights and every source path in the recipes, such as a stage's `start_from`."""
    found: set[str] = set()

    def note(name: str) -> str:
        found.add(name.rstrip("/"))
        return name

    for recipe in recipes:
        map_places(recipe, note, note)
    return found


def _output_of(folder: str) -> str:
    return re.sub(r"(/[0-9a-f]{16})/(checkpoints|exports)/step-[0-9-]+$", r"\1", folder)
