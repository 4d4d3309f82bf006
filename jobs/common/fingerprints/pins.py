"""Pin each hub model to the commit that it had when a home (a project's output directory) first used it.

Pins are stored under `recipes/models/`. Jobs load the pinned commit, so one home never mixes two versions of
a model. Fingerprints contain only the name from the recipe, so computing them needs no network. To move to
another version, a recipe names `owner/name@commit`.

A pin is replaced only if the hub no longer serves its commit and no output was built with it.
"""

from __future__ import annotations

import re
from contextlib import suppress
from urllib.parse import quote

from pydantic import BaseModel

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.common.fingerprints.named_models import named_models
from nextscale.jobs.common.fingerprints.places import map_places
from nextscale.model.hub import PIN, UnavailableError, commit_of, find_replacement_commit

ORIGINS = "recipes/outputs"
"""The folder of a home with one provenance record per output, which includes the model commits used.

Each record is named `<output's folder>.json`.
"""


def pin(home: str, settings: BaseModel) -> None:
    """Pin each hub model in the settings to its latest commit, unless the home already has a usable pin.

    A model that cannot be found is skipped, and its job reports the error.
    """
    replace_unserved_pins(home, settings)
    for model in named_models(settings):
        if model.hub_name and find_pin(home, model.hub_name) is None:
            with suppress(UnavailableError):
                storage.publish_bytes(_uri(home, model.hub_name), commit_of(model.hub_name).encode())


def replace_unserved_pins(home: str, settings: BaseModel) -> list[str]:
    """Replace each pinned model commit that the hub does not serve and that no output was built with.

    Returns:
        A message for each pin that was replaced.
    """
    messages = []
    for name in dict.fromkeys(model.hub_name for model in named_models(settings) if model.hub_name):
        old, new = find_pin(home, name), find_usable_pin(home, name)
        if old and new and new != old:
            # Failed jobs have recorded the old commit for their outputs, and records are never overwritten.
            for record in _find_records(home, old):
                storage.remove(record)
            storage.publish_bytes(_uri(home, name), new.encode())
            messages.append(
                f"{name} is now pinned to commit {new}: the hub does not serve {old}, "
                "and nothing was built with it"
            )
    return messages


def find_usable_pin(home: str, hub_name: str) -> str | None:
    """Return the commit of a hub model that the home's next run would use, or None if none is pinned.

    This is the pinned commit, unless the hub no longer serves it and no output was built with it. The result
    is then the replacement that `replace_unserved_pins` would store, but nothing is written to the home. The
    hub is contacted unless the pinned commit is cached.
    """
    commit = find_pin(home, hub_name)
    if commit is None or (replacement := find_replacement_commit(hub_name, commit)) is None:
        return commit
    outputs = (
        storage.join(home, record.rpartition(f"{ORIGINS}/")[2].removesuffix(".json"))
        for record in _find_records(home, commit)
    )
    # An unfinished output counts too, because its job would resume from the files that it has.
    return commit if any(storage.list_everything(folder)[0] for folder in outputs) else replacement


def _find_records(home: str, commit: str) -> list[str]:
    """Return the URIs of the provenance records of all outputs whose jobs used this model commit."""
    files, _ = storage.list_everything(storage.join(home, ORIGINS))
    return [file.uri for file in files if commit.encode() in storage.read_bytes(file.uri)]


def find_pin(home: str, hub_name: str) -> str | None:
    """Return the commit that a home has pinned for a hub model, or None if it has no pin.

    Raises:
        UserError: the pin's file does not hold a commit hash.
    """
    uri = _uri(home, hub_name)
    data = storage.find_bytes(uri)
    if data is not None and not re.fullmatch(rb"[0-9a-f]{40}", data.strip()):
        raise UserError("not a commit hash", uri, "Remove the file to use the model's latest commit")
    return None if data is None else data.decode().strip()


def revisions(home: str, settings: BaseModel) -> dict[str, str]:
    """Return the pinned commit of each hub model in the settings, by the name that the settings use."""
    found = ((one.name, find_pin(home, one.hub_name)) for one in named_models(settings) if one.hub_name)
    return {name: commit for name, commit in found if commit}


def apply_pins[S: BaseModel](home: str, settings: S) -> S:
    """Return the settings with the pinned commit appended to each hub model's name, for the model loaders."""
    commits = revisions(home, settings)
    if not commits:
        return settings
    return map_places(settings, str, lambda name: f"{name}{PIN}{commits[name]}" if name in commits else name)


def _uri(home: str, hub_name: str) -> str:
    return storage.join(home, "recipes/models", quote(hub_name, safe="@"))
