"""Freeze the weights of tokenizers, so that they stay in use when the source's files change.

An output's fingerprint covers its data, so one new photo would train the tokenizer again and invalidate all
tokens and models. The home therefore records, under `recipes/frozen/`, which output serves each combination
of settings. A changed setting still gives a new tokenizer, and so does `--rebuild`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated

from pydantic import BaseModel, Field, ValidationError

from nextscale.assets.job_asset import JobAsset
from nextscale.assets.selection import select
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_json_format
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.recipe import Recipe

FOLDER = "recipes/frozen"
FORMAT = 1


class FrozenOutput(BaseModel):
    """The output that stays in use for an asset's settings, whatever the data."""

    format: int = FORMAT
    fingerprint: Annotated[str, Field(pattern="^[0-9a-f]{16}$")]
    version: Annotated[str, Field(pattern="^[0-9]{1,9}$")]
    inputs: dict[str, list[Annotated[str, Field(pattern=r"^([\w-]+/)+[0-9a-f]{16}$")]]]
    """The folders that the output was built from by asset key, relative to the home."""


def compute_freeze_key(
    asset: JobAsset, assets: list[JobAsset], recipe: Recipe, weights: Mapping[str, str]
) -> str:
    """Hash everything that determines an asset's output, except the source's files and the code versions.

    Args:
        assets: all assets of the recipe.
        weights: the content hashes of the inputs that are models, by asset key.
    """
    settings = {one.key: one.compared_settings(recipe, None) for one in select(assets, f"+{asset.key}")}
    return digest([asset.key, sorted(asset.drops or ()), settings, weights])[:16]


def read_frozen(home: str, key: str) -> FrozenOutput | None:
    """Return the frozen output for a key from `compute_freeze_key`, or None if there is none.

    Raises:
        UserError: the record is damaged, or a newer release wrote it.
    """
    uri = storage.join(home, FOLDER, f"{key}.json")
    if (data := storage.find_bytes(uri)) is None:
        return None
    try:
        return FrozenOutput.model_validate_json(require_json_format(data, FORMAT, "the record", uri))
    except ValidationError as error:
        fix = "Restore the file, or remove it to fit the tokenizer to the current data"
        raise UserError("the record of a frozen tokenizer is damaged", uri, fix) from error


def write_frozen(home: str, key: str, output: FrozenOutput) -> None:
    """Record the output that stays in use for a key from `compute_freeze_key`."""
    data = output.model_dump_json(indent=1).encode()
    storage.publish_if_changed(storage.join(home, FOLDER, f"{key}.json"), data)


def unfreeze(home: str, fingerprints: set[str]) -> None:
    """Make the outputs with these fingerprints depend on their data again."""
    for file in storage.list_files(storage.join(home, FOLDER)):
        frozen = read_frozen(home, file.uri.rpartition("/")[2].removesuffix(".json"))
        if frozen and frozen.fingerprint in fingerprints:
            storage.remove(file.uri)
