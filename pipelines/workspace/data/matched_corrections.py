"""Match a home's corrections with its current records, and add corrections to these records."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

from nextscale.assets.home.corrections import add_actions, read_corrections
from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.assets.lineage.match import Among, Condition, matching
from nextscale.infra.families import SOURCE_SPECS, Family
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import format_id, parse_id
from nextscale.jobs.curate.corrections.follow import Listing, follow_records, list_listings, read_contents
from nextscale.jobs.curate.corrections.log import (
    Correction,
    Corrections,
    Kind,
    Log,
    Target,
    is_current_edition,
)
from nextscale.jobs.curate.corrections.outlines import place_all_texts, read_outlines
from nextscale.jobs.curate.corrections.texts import clean_text, finish_texts
from nextscale.pipelines.workspace.data.corrections import ONE_TEXT, Row, make_target
from nextscale.pipelines.workspace.home import Workspace

_TEXT_REASONS = ("no_caption", "caption_", "no_instruction", "instruction_")
"""The beginnings of the rejection reasons that a new text cures."""


@dataclass(frozen=True)
class MatchedCorrections:
    """A home's corrections, together with the current outputs in which their records are looked up."""

    project: Project
    places: Sequence[Place]
    log: Log

    @classmethod
    def of(cls, workspace: Workspace) -> MatchedCorrections:
        """Read the corrections of a home. Raise a `UserError` if their file is damaged."""
        return cls(workspace.project(), workspace.places(), read_corrections(workspace.home))

    @cached_property
    def followed(self) -> Mapping[str, Mapping[int, int]]:
        """The id under which each edited record's correction is stored, by family and by its current id."""
        found = defaultdict[str, Mapping[int, int]](dict)
        for family in {*self.log.applied, *self.log.wanted}:
            identities = self.log.applied_identities[family] | self.log.wanted_identities[family]
            found[family] = follow_records(self._list_listings(family), identities)
        return found

    @cached_property
    def applied(self) -> Corrections:
        """The applied corrections by current sample id, with their texts as the documents get them."""
        return self._resolve(self.log.applied, self.log.hashes)

    @cached_property
    def wanted(self) -> Corrections:
        """The corrections in the form of `applied`, once the pending changes are applied."""
        return self._resolve(self.log.wanted, self.log.wanted_hashes)

    @property
    def template(self) -> str | None:
        """The recipe's template for the captions of images."""
        return self.project.recipe.curation.t2i.captions.template

    def add(self, family: Family, actions: Sequence[tuple[Kind, Mapping[str, Target]]]) -> None:
        """Add pending actions, whose records are given by their current sample ids.

        An edited record is stored under the id of its earlier correction, so that the actions add up.
        A record that was rejected for its text is kept once it gets a new text.

        Raises:
            UserError: a text is empty once it is cleaned, or an action has too many records.
        """
        listings, followed = self._list_listings(family), self.followed[family]
        stored, contents = [], []
        for kind, records in [*self._keep_for_new_texts(family, actions), *actions]:
            own = {parse_id(id_): self._clean(family, one) for id_, one in records.items()}
            rewritten = {id_ for id_, one in own.items() if one.texts and family not in ONE_TEXT}
            for id_, outline in read_outlines(self._list_document_folders(family), rewritten).items():
                own[id_] = own[id_].model_copy(update={"outline": outline})
            stored.append((kind, {format_id(followed.get(id_, id_)): one for id_, one in own.items()}))
            contents.append(read_contents(listings, set(own), followed, is_text=kind == "text"))
        add_actions(self.project.home, family, stored, contents)

    def _keep_for_new_texts(
        self, family: str, actions: Sequence[tuple[Kind, Mapping[str, Target]]]
    ) -> list[tuple[Kind, Mapping[str, Target]]]:
        """Return the action that keeps the records whose new texts cure their rejection, if there are any."""
        decided = {id_ for kind, own in actions if kind in ("keep", "reject") for id_ in own}
        decided |= {format_id(id_) for id_, one in self.wanted.get(family, {}).items() if one.decision}
        rewritten = {
            id_: one for kind, own in actions if kind == "text" for id_, one in own.items() if one.texts
        }
        ids = [parse_id(id_) for id_ in rewritten if id_ not in decided]
        rows = self.iter_rows(family, ["sample_id", "source", "reason"], ids)
        reasons = {(format_id(row["sample_id"]), row["source"]): row["reason"] or "" for row in rows}
        cured = {
            id_: make_target(one.name, {})
            for id_, one in rewritten.items()
            if reasons.get((id_, one.name), "").startswith(_TEXT_REASONS)
        }
        return [("keep", cured)] if cured else []

    def iter_rows(
        self, family: str, columns: Sequence[str], ids: Collection[int] = (), names: Collection[str] = ()
    ) -> Iterator[Row]:
        """Yield the rows with some ids or names from a family's measures and documents, upstream first."""
        conditions: dict[str, Condition] = {"sample_id": Among(ids)} if ids else {"source": Among(names)}
        first = SOURCE_SPECS[family].measuring_stage if family in SOURCE_SPECS else None
        for place in self.places if ids or names else ():
            asset = place.asset
            is_read = asset.key == first or (asset.tokens and not asset.corrects)
            if is_read and asset.group == f"curation_{family}" and place.manifest:
                yield from matching(storage.join(place.folder, CATALOGUE), conditions, columns)

    def place_texts(
        self, family: str, stored: Mapping[int, Correction]
    ) -> tuple[dict[int, Correction], set[int]]:
        """Return a family's corrections by current sample id, and the ids of the records that lost a text."""
        followed = {now: stored[then] for now, then in self.followed[family].items() if then in stored}
        return place_all_texts({**stored, **followed}, followed, self._list_document_folders(family))

    def _list_document_folders(self, family: str) -> list[str]:
        own = (one for one in self.places if one.asset.group == f"curation_{family}" and one.manifest)
        return [one.folder for one in own if one.asset.tokens and not one.asset.corrects]

    def _list_listings(self, family: str) -> list[Listing]:
        drops = defaultdict[str | None, dict[str, list[str]]](dict)
        for place in self.places:
            if place.asset.group.startswith("curation_") and place.manifest:
                drops[place.partition][place.asset.key] = [place.folder]
        return [one for folders in drops.values() for one in list_listings(family, folders)]

    def _clean(self, family: str, target: Target) -> Target:
        texts = {at: clean_text(text, family, self.template) for at, text in target.texts.items()}
        return make_target(target.name, texts, target.task)

    def _resolve(self, corrections: Corrections, hashes: Mapping[str, str]) -> Corrections:
        found = {}
        for family, stored in corrections.items():
            found[family] = own = self.place_texts(family, stored)[0]
            if is_current_edition(hashes[family]):
                own |= {
                    id_: finish_texts(one, family, self.template) for id_, one in own.items() if one.texts
                }
        return found
