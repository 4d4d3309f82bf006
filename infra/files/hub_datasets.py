"""Connect to a dataset on the Hugging Face Hub at a commit, with as few API requests as possible."""

from __future__ import annotations

import re
from functools import cache
from typing import Any
from urllib.parse import quote

from nextscale.infra.errors import UserError

_COMMIT = re.compile(r"[0-9a-f]{40}")

_LISTING_PATIENCE = 6
"""The timeout of one page of a listing, as a multiple of the download timeout. Large datasets list slowly."""

_COMMITS: dict[tuple[str, str, str], str] = {}
"""The commit that each endpoint, dataset and revision resolved to. Each listing resolves a branch again."""


def pin(uri: str) -> str:
    """Return an `hf://` dataset URI with a commit in place of its branch or tag.

    Raises:
        UserError: the URI is not that of a dataset.
        Exception: an error of `huggingface_hub`, which `object_stores.explain` translates.
    """
    from huggingface_hub import constants
    from huggingface_hub.utils import (  # type: ignore[attr-defined]
        build_hf_headers,
        hf_raise_for_status,
        http_backoff,
        httpx,
    )

    key, path = _parse(uri)
    endpoint, name, revision = key
    if key not in _COMMITS:
        # `HfApi.dataset_info` would give up at the first failure. A refused connection or an unknown host is
        # not repeated, so that a machine without a network fails at once.
        reply = http_backoff(
            "GET",
            f"{endpoint}/api/datasets/{name}/revision/{quote(revision, safe='')}",
            params={"expand": "sha"},
            headers=build_hf_headers(),
            timeout=constants.HF_HUB_DOWNLOAD_TIMEOUT,
            retry_on_exceptions=(httpx.TimeoutException, httpx.ReadError, httpx.RemoteProtocolError),
            retry_on_status_codes=(408, 429, *range(500, 600)),
        )
        hf_raise_for_status(reply)
        _COMMITS[key] = commit = reply.json()["sha"]
        _COMMITS[endpoint, name, commit] = commit
    return f"hf://datasets/{name}@{_COMMITS[key]}/{path}".rstrip("/")


def forget_branch(uri: str) -> None:
    """Make the next use of a URI resolve its branch or tag again, so that a listing sees new commits."""
    key, _ = _parse(uri)
    if not _COMMIT.fullmatch(key[2]):
        _COMMITS.pop(key, None)


def connect(uri: str) -> tuple[Any, str]:
    """Return the file system and the pinned path for an `hf://` dataset URI; see `pin`.

    A commit never changes, so the file system's listings can stay cached.
    """
    from huggingface_hub import get_session

    path = pin(uri).removeprefix("hf://")
    # huggingface_hub replaces its session after some errors.
    if _limit_wait not in (hooks := get_session().event_hooks["request"]):
        hooks.append(_limit_wait)
    return _file_system_class()(), path


def _limit_wait(request: Any) -> None:
    """Give a listing a timeout. It has none of its own, so one that hangs would never be repeated."""
    from huggingface_hub import constants

    limits = request.extensions.get("timeout", {})
    if request.method == "GET" and "/api/datasets/" in request.url.path and limits.get("read") is None:
        seconds = constants.HF_HUB_DOWNLOAD_TIMEOUT
        request.extensions["timeout"] = limits | {"connect": seconds, "read": _LISTING_PATIENCE * seconds}


def _parse(uri: str) -> tuple[tuple[str, str, str], str]:
    from huggingface_hub import constants, parse_hf_uri

    path = uri.removeprefix("hf://")
    if not path.startswith("datasets/") or path.strip("/").count("/") < 2:
        raise UserError("not the address of a dataset", uri, "Write hf://datasets/owner/name@commit")
    found = parse_hf_uri(uri.rstrip("/"))
    return (constants.ENDPOINT, found.id, found.revision or "main"), found.path_in_repo


@cache
def _file_system_class() -> type[Any]:
    from huggingface_hub import HfFileSystem

    class PinnedFileSystem(HfFileSystem):
        """A file system for paths that `pin` has checked. Its base class would check them without backoff."""

        def _repo_and_revision_exist(self, *_: Any, **__: Any) -> tuple[bool, Exception | None]:
            return True, None

    return PinnedFileSystem
