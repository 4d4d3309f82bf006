"""Inspect a folder as `nextscale inspect` does, and list the recipes that the Add data page offers for it."""

from __future__ import annotations

import io
import os
from collections import defaultdict
from collections.abc import Container, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, cast, get_args

from nextscale.infra.errors import UserError
from nextscale.infra.families import BASE_FAMILY
from nextscale.infra.files import storage
from nextscale.jobs.common.media.images import DecodeError, decode_reduced
from nextscale.jobs.ingest.sources.settings import Listed, Mix, Sources
from nextscale.jobs.ingest.sources.survey.coverage import scan_proposal
from nextscale.jobs.ingest.sources.survey.doubts import list_guesses
from nextscale.jobs.ingest.sources.survey.preview import Example, preview_with_images
from nextscale.jobs.ingest.sources.survey.proposal import Proposal
from nextscale.jobs.ingest.sources.survey.reading import UNIFIED_FAMILIES, name_part, recognise_folder
from nextscale.jobs.ingest.sources.survey.setting import Setting, flow_yaml
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.fit_section import JoiningFamily
from nextscale.pipelines.cli.formatting.inspect_collection import describe_records
from nextscale.pipelines.pages.data.pictures import SMALL

_DESCRIPTIONS = {
    "photos": "Train a new model on photographs. It downloads a published autoencoder and DINOv2.",
    "folder": "Train a new model and its tokenizer on drawings or icons.",
    "finetune": "Fine-tune the shipped model of coloured shapes. It suits drawings, but no photos.",
    "unified": "Train one model on all of these kinds of data.",
}
_PHOTO_MODEL = "flowers-v2"
_FINETUNE_PHOTOS = (
    f"Fine-tune the shipped model {_PHOTO_MODEL} on a few dozen photos. It downloads an autoencoder."
)


@dataclass(frozen=True)
class Dataset:
    """A dataset that was found, with the source that reads it and what a sample of it has shown."""

    family: str
    source: dict[str, Any]
    title: str
    remarks: list[str]
    has_captions: bool
    examples: list[tuple[Example, list[bytes]]]
    """Some records, each with its images as small JPEGs."""


@dataclass(frozen=True)
class Offer:
    """A way to use the datasets: a shipped recipe, or the home's own if `recipe` is None, and settings."""

    recipe: str | None
    description: str
    overrides: tuple[str, ...]
    model: str = ""
    """The pretrained model, if it is not the recipe's default."""
    problem: str = ""
    """The reason why the offer cannot be taken, if there is one."""


def inspect_path(path: str) -> tuple[list[Dataset], list[str]]:
    """Return the datasets at a path or a URI, and a remark on each subfolder or file that is left out.

    The sources are only of the kinds that `nextscale inspect` proposes, so no plug-in can be named.

    Raises:
        UserError: the path is relative, or holds no data that can be read.
    """
    uri = os.path.expanduser(path.strip())
    if not storage.is_absolute(uri):
        raise UserError("is not a full path", "path", "Start it with /, ~, s3://, gs://, az:// or hf://")
    proposal, collection = recognise_folder(uri)
    if collection is None:
        assert proposal is not None
        return [_read_dataset(proposal, proposal.family, proposal.settings)], []
    datasets = [_read_dataset(one.proposal, one.family, one.source) for one, _ in collection.members]
    return datasets, [f"{name}: {reason}" for name, reason in collection.left_out.items()]


def list_offers(datasets: Sequence[Dataset], current: Recipe | None) -> Iterator[Offer]:
    """Yield the ways to use some datasets. `current` is the home's recipe, if the datasets may join it."""
    if current is not None:
        try:
            yield Offer(None, "Add the data to this project.", _format_sources(datasets, current))
        except UserError as error:
            yield Offer(None, "The data cannot be added.", (), problem=str(error))
    families, sources = {one.family for one in datasets}, _format_sources(datasets, None)
    has_captions = all(one.has_captions for one in datasets if one.family == BASE_FAMILY)
    names = ["photos", *["folder"] * has_captions] if families == {BASE_FAMILY} else []
    names += ["unified"] * (families != {BASE_FAMILY} and families <= set(UNIFIED_FAMILIES))
    names += ["finetune"] * (has_captions and families <= {BASE_FAMILY, *get_args(JoiningFamily)})
    for name in names:
        unused = ["sources.t2i=null"] * (name == "finetune" and BASE_FAMILY not in families)
        yield Offer(name, _DESCRIPTIONS[name], (*unused, *sources))
        if name == "finetune" and BASE_FAMILY in families:
            yield Offer(name, _FINETUNE_PHOTOS, (f"model.pretrained={_PHOTO_MODEL}", *sources), _PHOTO_MODEL)


def _read_dataset(proposal: Proposal, family: str, source: dict[str, Any]) -> Dataset:
    if source["kind"] == "table" and "columns" not in source:
        fix = "Run `nextscale inspect` on it, which prints the columns and a mapping to fill in"
        raise UserError("no table with known columns found", proposal.folder, fix)
    setting = Setting(
        family, getattr(Sources.model_validate({BASE_FAMILY: {"uri": "."}, family: source}), family)
    )
    listed = scan_proposal(proposal, setting)
    seen, images = preview_with_images(setting, listed.shards)
    remarks = [line.strip() for line in listed.summary.lines("")]
    remarks += [
        describe_records(family, seen),
        *(f"guessed: {one}" for one in list_guesses(proposal, setting)),
    ]
    examples = [(one, list(_shrink(own))) for one, own in zip(seen.examples, images, strict=True)]
    return Dataset(
        family, source, f"{setting.root.folder}: {proposal.found}", remarks, bool(seen.captioned), examples
    )


def _shrink(images: Sequence[bytes]) -> Iterator[bytes]:
    for data in images:
        with suppress(DecodeError):
            image = decode_reduced(data, SMALL)[0]
            image.thumbnail((SMALL, SMALL))
            image.save(buffer := io.BytesIO(), "JPEG", quality=90)
            yield buffer.getvalue()


def _format_sources(datasets: Sequence[Dataset], current: Recipe | None) -> tuple[str, ...]:
    """Return a setting for each family's source. Several sources, also those of `current`, become a mix.

    Raises:
        UserError: the current source of one of the families is a plug-in or is generated.
    """
    parts = defaultdict[str, dict[str, Any]](dict)
    for family, source in current.sources.given().items() if current else ():
        if any(one.family == family for one in datasets):
            own = source.parts if isinstance(source, Mix) else {"": source}
            if not all(isinstance(one, Listed) for one in own.values()):
                raise UserError(
                    "is generated or comes from a plug-in, and only a source of files can be extended",
                    f"sources.{family}",
                )
            parts[family] = {
                name or _name_after_folder(cast(Listed, one).uri, ()): {"kind": one.kind}
                | one.model_dump(mode="json", exclude_defaults=True)
                for name, one in own.items()
            }
    for one in datasets:
        if all(part["uri"] != one.source["uri"] for part in parts[one.family].values()):
            name = _name_after_folder(one.source["uri"], parts[one.family])
            parts[one.family][name] = one.source
    sources = {
        family: {"kind": "mix", "parts": own} if len(own) > 1 else next(iter(own.values()))
        for family, own in parts.items()
    }
    return tuple(f"sources.{family}={flow_yaml(source)}" for family, source in sources.items())


def _name_after_folder(uri: str, taken: Container[str]) -> str:
    """Name a part of a mix after its folder, because that name is the class of photos without a subfolder."""
    return name_part(uri.rstrip("/").rpartition("/")[2], taken)
