"""Find the files of a published model, on disk or on Hugging Face as `owner/name[/path][@revision]`.

Loaders get a local path from this module, so they never use the network themselves, and all give the same
error messages. huggingface_hub is installed with transformers. Its submodules are imported late, as most
commands need none of them. `download_progress.py` shows the progress of downloads, or passes it to a caller.
"""

from __future__ import annotations

import glob
import json
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from fnmatch import fnmatch
from functools import partial
from logging import ERROR
from pathlib import Path

import huggingface_hub
from safetensors import SafetensorError, safe_open

from nextscale.model.download_progress import track_download
from nextscale.model.git_lfs import explain_lfs_pointers
from nextscale.model.hub_retries import retry_hub_call

PIN = "@@"
"""The separator between a Hugging Face model's name and its pinned commit, as in `owner/name@@commit`.

nextscale appends this commit itself. Unlike a revision after a single `@`, it does not count as part of the
name, so error messages omit it.
"""

_PART = r"\w[\w.+-]*"
_NAME = re.compile(rf"({_PART}(?:/{_PART})?)((?:/{_PART})*)(?:@(\w[\w./-]*))?(?:{PIN}([0-9a-f]{{40}}))?")
_SETTINGS = ("*.json", "*.txt", "*.model", "*.jinja")
_WEIGHTS = ("model*.safetensors", "*/model*.safetensors", "adapter*.safetensors")
_BOT = "SFconvertbot"
_IGNORED_FILES = ("onnx/*", "openvino/*", "coreml/*", "original/*", "runs/*", "checkpoint-*/*")


class UnavailableError(ValueError):
    """A model's files cannot be found or downloaded. `what` is the reason, and `fix` is the advice."""

    def __init__(self, what: str, fix: str) -> None:
        super().__init__(what, fix)
        self.what, self.fix = what, fix

    def __str__(self) -> str:
        return f"{self.what}. {self.fix}"


class UnreachableError(UnavailableError):
    """The hub could not be reached or refused to answer. The model may be available from another machine."""


def is_hub_name(name: str) -> bool:
    """Return whether a name has the form of a Hugging Face name and is not an existing local path."""
    return bool(_NAME.fullmatch(name)) and not os.path.exists(name)


def local_folder(name: str | Path, weights: bool = True) -> Path:
    """Return the local folder of a model, downloading it if necessary. A cached commit needs no network.

    Args:
        name: a folder, or `owner/name`, optionally with a subfolder, and with `@` and a branch or commit.
        weights: if False, only the configuration, the text tokenizer and the preprocessing files are needed.

    Raises:
        UnavailableError: the model is missing, gated, or neither reachable nor cached, or its weights are
            incomplete.
    """
    name, fix = str(name), "Download or copy the model again, as safetensors"
    if is_hub_name(name):
        commit = commit_of(name)
        folder = _snapshot(name, commit, _SETTINGS, "*.json")
        if weights:
            _snapshot(name, commit, _WEIGHTS, "**/model*.safetensors")
            if not any(folder.glob("**/*.safetensors")) and (
                converted := _find_safetensors_conversion(name, commit)
            ):
                return local_folder(converted)
            again = f"{download_command(name)} --force-download"
            fix = f"Run `{again}`, or name a revision with safetensors after @"
    elif not (folder := Path(name).expanduser()).is_dir():
        raise UnavailableError(f"{name}: no such folder", "Give a folder, or a name on Hugging Face")
    if weights:
        _require_complete_weights(folder, name.partition(PIN)[0], fix)
    return folder


def local_file(name: str | Path) -> Path:
    """Return the local path of a file, downloading it first if it is named as `owner/name/file`.

    Raises:
        UnavailableError: as in `local_folder`.
    """
    name, path = str(name), Path(name).expanduser()
    if is_hub_name(name) and (file := split_name(name)[1]):
        commit = commit_of(name)
        if not (path := _cache_path(name, commit)).is_file():
            _download(name, commit, [glob.escape(file)])
    if not path.is_file():
        raise UnavailableError(
            f"{name.partition(PIN)[0]}: no such file", "Give a file, or owner/name/file on Hugging Face"
        )
    return path


def open_clip_name(name: str, weights: bool = True) -> str:
    """Resolve an open_clip name, `hf-hub:owner/name` or `local-dir:folder`, to a `local-dir:` name.

    A model on the hub is downloaded if necessary.

    Raises:
        UnavailableError: as in `local_folder`.
    """
    where, _, name = name.partition(":")
    if where != "hf-hub":
        return f"local-dir:{local_folder(name, weights=False)}"
    commit = commit_of(name)
    folder = _snapshot(name, commit, [*_SETTINGS, *(["open_clip*.safetensors"] if weights else [])], "*.json")
    # Pickled weights are safe here, because open_clip unpickles only tensors.
    if weights and not any(folder.glob("open_clip*.safetensors")):
        _snapshot(name, commit, ["open_clip*.bin"], "open_clip*.bin")
    return f"local-dir:{folder}"


def commit_of(name: str) -> str:
    """Resolve a hub name to the commit that the hub serves now, or else to the newest cached commit.

    Raises:
        UnavailableError: as in `local_folder`.
    """
    repository, _, revision = split_name(name)
    snapshots = [] if revision else list(_cache_path(repository, "main").parent.glob("*"))
    commit: str | None = None

    def request_commit() -> str:
        nonlocal commit
        commit = huggingface_hub.resolve_revision(repository, revision=revision).resolved
        if commit == revision or _has_weights(_cache_path(repository, commit)):
            return commit
        return commit if _is_served(repository, commit) else _find_served_commit(repository, revision)

    try:
        with _explain_hub_errors(name):
            return retry_hub_call(request_commit, has_fallback=bool(snapshots))
    except UnavailableError as error:
        cached = [one for one in snapshots if _has_weights(one)]
        if not cached and commit and isinstance(error, UnreachableError):
            # A text tokenizer, for example, is complete without safetensors.
            cached = [one for one in [_cache_path(repository, commit)] if one.is_dir()] or snapshots
        if not cached:
            raise
        return max(cached, key=lambda one: one.stat().st_mtime_ns).name


def count_missing_bytes(name: str) -> int | None:
    """Return the size of a hub model's weights: 0 if they are cached, and None if it is unknown."""
    repository, path, _ = split_name(name)
    try:
        commit = commit_of(name)
        if (cached := _cache_path(name, commit)).is_file() or _has_weights(cached):
            return 0
        with _explain_hub_errors(name):
            files = list(huggingface_hub.list_repo_tree(repository, revision=commit, recursive=True))
    except UnavailableError:
        return None
    others = (
        "diffusion_pytorch_model.safetensors",
        "*/diffusion_pytorch_model.safetensors",
        "open_clip*.safetensors",
    )
    patterns = [glob.escape(path), *(os.path.join(path, one) for one in (*_WEIGHTS, *others))]
    sizes = {one.path: one.size for one in files if isinstance(one, huggingface_hub.RepoFile)}
    return sum(size for file, size in sizes.items() if any(fnmatch(file, one) for one in patterns)) or None


def find_replacement_commit(name: str, commit: str) -> str | None:
    """Return the current commit of a hub name if its earlier `commit` is neither cached nor served any more.

    Returns None if the earlier commit can be used, if there is no other, or if the hub does not answer.
    """
    repository, _, revision = split_name(name)
    if commit == revision or _has_weights(_cache_path(repository, commit)):
        return None
    with suppress(UnavailableError):
        with _explain_hub_errors(name):
            if retry_hub_call(partial(_is_served, repository, commit)):
                return None
        if (current := commit_of(name)) != commit:
            return current
    return None


def split_name(name: str) -> tuple[str, str, str | None]:
    """Split a hub name into its repository, the path within it, and its revision or pinned commit.

    Raises:
        UnavailableError: the name is not a valid hub name.
    """
    if not (found := _NAME.fullmatch(name)):
        raise UnavailableError(
            f"{name!r} is not a valid Hugging Face name", "Write owner/name, or give a path"
        )
    return found[1], found[2].lstrip("/"), found[4] or found[3]


def _has_weights(snapshot: Path) -> bool:
    return any(snapshot.glob("**/*.safetensors"))


def _is_served(repository: str, commit: str) -> bool:
    """Return whether the hub serves a commit's files. A mirror may name a commit that it does not have.

    A rate limit or a server error says nothing about the commit, so the hub's error is raised.
    """
    from huggingface_hub import errors

    if _listing(repository, commit).exists() and any(_cache_path(repository, commit).glob("*")):
        return True  # The hub has served this commit before.
    try:
        _request_file_commit(repository, commit)
    except errors.HfHubHTTPError as error:
        if error.response.status_code == 429 or error.response.status_code >= 500:
            raise
        return False
    return True


def _find_served_commit(repository: str, branch: str | None) -> str:
    """Return the commit that a branch's files come from. Raises the hub's error if it is not served."""
    commit = _request_file_commit(repository, branch or "main")
    _request_file_commit(repository, commit)
    return commit


def _request_file_commit(repository: str, revision: str) -> str:
    """Return the commit from which Hugging Face serves a repository's files at a revision.

    This makes the two requests that start a download: it lists the files, and fetches one file's metadata.
    """
    entries = huggingface_hub.list_repo_tree(repository, revision=revision, recursive=True)
    files = [one.path for one in entries if isinstance(one, huggingface_hub.RepoFile)]
    if not files:
        return revision
    # A mirror may list files that it does not have, so prefer one that loaders read.
    file = max(files, key=lambda path: (path.endswith("config.json"), path.endswith(".json"), -len(path)))
    url = huggingface_hub.hf_hub_url(repository, file, revision=revision)
    return huggingface_hub.get_hf_file_metadata(url).commit_hash or revision


def _listing(repository: str, commit: str) -> Path:
    """Return the file in which the cache stores the list of a commit's files."""
    return _cache_path(repository, commit).parent.with_name("trees") / f"{commit}.json"


def _cache_path(name: str, commit: str) -> Path:
    from huggingface_hub import constants

    repository, path, _ = split_name(name)
    return Path(constants.HF_HUB_CACHE, f"models--{repository.replace('/', '--')}", "snapshots", commit, path)


def _snapshot(name: str, commit: str, patterns: Sequence[str], enough: str) -> Path:
    """Download the files of a hub model that match `patterns`, and return their folder in the cache.

    Other programs cache only the files that they read. So if the download fails, the folder is still accepted
    as long as a file in it matches the pattern `enough`.
    """
    folder, below = _cache_path(name, commit), split_name(name)[1]
    try:
        _download(name, commit, [os.path.join(below, one) for one in patterns], any(folder.glob(enough)))
    except UnavailableError:
        if not any(folder.glob(enough)):
            raise
    if not folder.is_dir():
        raise UnavailableError(f"{name.partition(PIN)[0]} has no model files", "Check its name")
    return folder


def _find_safetensors_conversion(name: str, commit: str) -> str | None:
    """Return the hub name of the safetensors version that the hub's bot made of a model, or None.

    The bot converts older models in a pull request. transformers uses these conversions too.
    """
    repository, path, _ = split_name(name)
    if path:
        return None
    references = _cache_path(repository, commit).parent.with_name("refs")
    cached = [one.relative_to(references).as_posix() for one in references.glob("refs/pr/*")]

    def request_branches() -> list[str | None]:
        proposed = huggingface_hub.get_repo_discussions(repository, author=_BOT, discussion_status="open")
        branches = [one.git_reference for one in proposed if one.is_pull_request and one.author == _BOT]
        history = partial(huggingface_hub.list_repo_commits, repository)
        return [one for one in branches if history(revision=one)[1].commit_id == commit]

    try:
        with _explain_hub_errors(name):
            branches = retry_hub_call(request_branches, has_fallback=bool(cached))
    except UnavailableError:
        branches = [*cached]
    return f"{repository}@{branches[0]}" if branches and "@refs/pr/" not in name else None


def _download(name: str, commit: str, patterns: Sequence[str], has_fallback: bool = False) -> None:
    """Download the matching files into the cache. If all are cached, make no request and show no progress."""
    from huggingface_hub import errors

    repository, path, _ = split_name(name)
    others = [one for one in _IGNORED_FILES if not path]
    get = partial(
        huggingface_hub.snapshot_download,
        repository,
        revision=commit,
        allow_patterns=[*patterns],
        ignore_patterns=others,
    )
    # Without the repository's file list, huggingface_hub takes a partial download for a complete one.
    listing = _listing(repository, commit)
    with _explain_hub_errors(name):
        with suppress(errors.LocalEntryNotFoundError):
            if listing.exists() and get(local_files_only=True):
                return
        with track_download(repository) as counting_bar:
            retry_hub_call(partial(get, tqdm_class=counting_bar), has_fallback=has_fallback)
        if not listing.exists():
            raise ConnectionError  # huggingface_hub has silently fallen back on the cache.


@contextmanager
def _explain_hub_errors(name: str) -> Iterator[None]:
    """Convert huggingface_hub's errors in the block to one-line `UnavailableError`s, and mute its logs."""
    from huggingface_hub import constants, errors
    from huggingface_hub.utils import logging

    repository, _, revision = split_name(name)
    shown, verbosity = name.partition(PIN)[0], logging.get_verbosity()
    logging.set_verbosity(ERROR)
    try:
        with _explain_unserved_commit(repository, revision):
            yield
    except UnavailableError:
        raise
    except errors.GatedRepoError as error:
        fix = f"Accept its terms at https://huggingface.co/{repository}, then run `hf auth login`"
        raise UnavailableError(f"{repository} is gated", fix) from error
    except errors.RevisionNotFoundError as error:
        raise UnavailableError(f"{repository} has no revision {revision}", "Check the name") from error
    except (errors.HfHubHTTPError, errors.HFValidationError) as error:
        status = error.response.status_code if isinstance(error, errors.HfHubHTTPError) else 404
        if status in (401, 404):
            what = f"{shown} is neither a path nor a model on Hugging Face"
            raise UnavailableError(what, "Check the name; if it is private, run `hf auth login`") from error
        what = f"{shown} is not a local path, and Hugging Face refused it (HTTP {status})"
        raise UnreachableError(what, "Check the name and your token, or give a local folder") from error
    except Exception as error:  # The HTTP library's errors have no common class.
        # The downloader is written in Rust, and gives an error number only as text.
        of_disk = re.search(r"(?:I/O|IO) [Ee]rror: ([^:(]+) \(os error \d+\)", str(error))
        if reason := of_disk[1] if of_disk else isinstance(error, OSError) and error.errno and error.strerror:
            what = f"{repository} cannot be downloaded ({reason})"
            raise UnavailableError(what, f"Check {constants.HF_HUB_CACHE}, or set HF_HOME") from error
        what = f"{shown} is neither a local path nor fully cached, and Hugging Face cannot be reached"
        raise UnreachableError(what, f"Run `{download_command(name)}` with network access") from error
    finally:
        logging.set_verbosity(verbosity)


@contextmanager
def _explain_unserved_commit(repository: str, revision: str | None) -> Iterator[None]:
    """Raise `UnavailableError` if the revision is a commit, and the hub answers that it does not have it."""
    from huggingface_hub import errors

    try:
        yield
    except errors.RepositoryNotFoundError:
        raise
    except (errors.HfHubHTTPError, errors.LocalEntryNotFoundError) as error:
        answer = error if isinstance(error, errors.HfHubHTTPError) else error.__cause__
        is_missing = isinstance(answer, errors.HfHubHTTPError) and answer.response.status_code == 404
        if not (is_missing and re.fullmatch("[0-9a-f]{40}", revision or "")):
            raise
        what = f"{repository} is pinned to commit {revision}, which is not cached and which the hub lacks"
        fix = (
            "Set HF_ENDPOINT to a hub that has it, or name another revision after @, "
            "which makes earlier outputs stale"
        )
        raise UnavailableError(what, fix) from error


def download_command(name: str) -> str:
    """Return the shell command that downloads a Hugging Face model into the cache."""
    repository, _, revision = split_name(name)
    return f"hf download {repository}" + (f" --revision {revision}" if revision else "")


def _require_complete_weights(folder: Path, name: str, fix: str) -> None:
    """Raise `UnavailableError` if a model's safetensors are missing or truncated. Only headers are read."""
    files = {*folder.glob("*.safetensors"), *folder.glob("*/model*.safetensors")}
    if not files:
        raise UnavailableError(f"{name} has no weights in safetensors, the only format that is read", fix)
    for file in [*folder.glob("model.safetensors.index.json"), *sorted(files)]:
        try:
            with explain_lfs_pointers(file):
                if file.suffix == ".json":
                    shards = set(json.loads(file.read_bytes())["weight_map"].values())
                    if missing := sorted(shards - {one.name for one in files}):
                        raise UnavailableError(f"{name} lacks {missing[0]}", fix)
                else:
                    safe_open(file, "np")
        except UnavailableError:
            raise
        except (OSError, ValueError, KeyError, SafetensorError) as error:
            what = f"{name}: {file.relative_to(folder)} is incomplete or damaged ({error})"
            raise UnavailableError(what, fix) from error
