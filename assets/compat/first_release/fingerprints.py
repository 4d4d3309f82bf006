"""This module locates the outputs of release 0.1.0, by recomputing their fingerprints from its recipe."""

from __future__ import annotations

import json
import warnings
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from typing import ClassVar

from nextscale.assets.compat.first_release import VERSION
from nextscale.assets.compat.first_release.settings import Values, settings_of, source_of, version_of
from nextscale.assets.graph import job_assets
from nextscale.assets.home.input_partitions import NotReadyError, partitions_read
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import FAMILIES, Drops, partition_keys
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import digest, find_manifest, fingerprint
from nextscale.jobs.common.fingerprints.places import BUILTIN, is_own_path, map_places
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.ingest.sources.discover import raw_asset

LATER_STAGE, BEFORE_IT = "t2i/deduplicated", "t2i/balanced"
"""The stage that release 0.1.0 lacked, and the preceding stage whose output is used in its place."""

Key = tuple[str, str | None]
"""An asset key and a partition key, which together identify an output."""


@dataclass(frozen=True)
class OldOutput:
    """An output of release 0.1.0: either a finished output, or a training that has begun."""

    folder: str
    content: str | None
    """The hash of the output's manifest, or None if the output is not finished."""
    partitions: dict[str, list[str | None]] = field(default_factory=dict)
    """The partitions that the output read from each input, by the input's current asset key."""
    upstream: dict[str, list[str]] = field(default_factory=dict)
    """The folders of the output's inputs, by asset key."""
    version: ClassVar[str] = VERSION


@dataclass(frozen=True)
class OldHome:
    """A home that release 0.1.0 wrote, with its stored recipe and the outputs of that recipe."""

    home: str
    values: Values
    """The raw values of the stored recipe, as parsed from its YAML file."""
    weights: Sequence[str] = ()
    """The names or paths of the model weights in the home's current recipe."""

    def locate(self, name: str) -> str:
        """Return the absolute path of the weights that the old recipe names, or `name` if none is found.

        Release 0.1.0 stored relative paths but not its working directory, so several candidates are tried.
        """
        if storage.is_absolute(name) or f"{name}/".startswith(BUILTIN):
            return name
        ending = "/" + "/".join(part for part in name.split("/") if part.strip("."))
        places = [name, *(one for one in self.weights if one.endswith(ending)), f"{self.home}/../{name}"]
        return next((storage.absolute(one) for one in places if is_own_path(one)), name)

    @cached_property
    def recipe(self) -> Recipe:
        """The recipe that release 0.1.0 stored, parsed as a `Recipe`, with its weight paths resolved."""
        return map_places(self.stored_recipe, str, self.locate)

    @cached_property
    def stored_recipe(self) -> Recipe:
        """The recipe that release 0.1.0 stored, parsed as a `Recipe`, with its paths left unchanged."""
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # The file uses deprecated keys, but the user should not edit it.
            return Recipe.model_validate(self.values | {"format": 1})

    @cached_property
    def assets(self) -> dict[str, JobAsset]:
        """The assets that the current code declares for the recipe that release 0.1.0 stored, by key."""
        return {asset.key: asset for asset in job_assets(self.recipe)}

    @cached_property
    def listings(self) -> dict[Key, OldOutput]:
        """The source listings that release 0.1.0 stored, by raw data key and drop."""
        found: dict[Key, OldOutput] = {}
        for family in self.recipe.sources.given():
            area = storage.join(self.home, raw_asset(family))
            pointer = storage.join(area, "current", f"{digest(source_of(self.values, family))[:16]}.json")
            for drop, name in json.loads(storage.find_bytes(pointer) or b"{}").items():
                if manifest := find_manifest(folder := storage.join(area, drop, name)):
                    found[raw_asset(family), drop] = OldOutput(folder, manifest.hash)
        return found

    @cached_property
    def drops(self) -> Drops:
        """The sorted names of the drops that release 0.1.0 discovered, for each family."""
        return {
            family: sorted(str(drop) for key, drop in self.listings if key == raw_asset(family))
            for family in FAMILIES
        }

    @cached_property
    def outputs(self) -> dict[Key, OldOutput]:
        """The source listings and outputs of the recipe that release 0.1.0 stored, by key and partition."""
        found = dict(self.listings)
        for asset in self.assets.values():
            for partition in partition_keys(asset.partitioning, asset.levels, self.drops[asset.family]):
                with suppress(KeyError, NotReadyError):  # These errors mean that an input was never built.
                    if output := self._find(asset, partition, found):
                        found[asset.key, partition] = output
        return found

    @cached_property
    def keys(self) -> dict[str, Key]:
        """A mapping from the folder of each output that a job built to its asset key and partition."""
        made = (key for key in self.outputs if key[0] in self.assets and key[0] != LATER_STAGE)
        return {self.outputs[key].folder: key for key in made}

    def _find(self, asset: JobAsset, partition: str | None, made: dict[Key, OldOutput]) -> OldOutput | None:
        parts = {key: partitions_read(asset, partition, key, self.assets, self.drops) for key in asset.inputs}
        inputs = {key: [made[key, part] for part in some] for key, some in parts.items()}
        if asset.key == LATER_STAGE:
            (before,) = inputs[BEFORE_IT]
            return OldOutput(before.folder, before.content, parts)
        inputs = {BEFORE_IT if key == LATER_STAGE else key: outputs for key, outputs in inputs.items()}
        hashes = {key: [one.content or "" for one in outputs] for key, outputs in inputs.items()}
        settings = settings_of(self.values, asset.key, partition, self.locate)
        name = fingerprint(asset.key, version_of(asset.key), settings, hashes)
        folder = asset.folder(self.home, partition, name)
        manifest = find_manifest(folder)
        if manifest is None and not (asset.is_training and storage.is_there(folder)):
            return None
        upstream = {key: [one.folder for one in outputs] for key, outputs in inputs.items()}
        return OldOutput(folder, manifest.hash if manifest else None, parts, upstream)
