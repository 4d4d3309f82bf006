"""Connect to and list object stores through fsspec, and translate their errors into `UserError`s.

The supported stores are S3, Google Cloud Storage, Azure Blob Storage and datasets on the Hugging Face Hub.
"""

from __future__ import annotations

import importlib
import os
from collections.abc import Iterator, Sequence
from itertools import batched
from types import ModuleType
from typing import Any

import fsspec
from fsspec.asyn import sync

from nextscale.infra.errors import AccessDeniedError, UserError, one_line
from nextscale.infra.files import hub_datasets

# fmt: off
_NETWORK_ERRORS = frozenset({
    "EndpointConnectionError", "ConnectTimeoutError", "ConnectionError", "ConnectionClosedError",
    "ReadTimeoutError", "ResponseStreamingError", "FSTimeoutError", "ClientConnectorError", "ConnectError",
    "ServiceRequestError", "ConnectTimeout", "ReadTimeout", "ReadError", "RemoteProtocolError",
})
"""The class names of the storage clients' network errors. Most of them are not subclasses of OSError."""

_DENIED = (
    "AccessDenied", "Forbidden", "Unauthorized", "GatedRepoError", "ClientAuthenticationError",
    "AuthorizationFailure", "Anonymous caller", "connection_string or account_name",
)
# fmt: on

_CREDENTIALS = {
    "s3": "Check the credentials and the bucket's policy",
    "gs": "Run `gcloud auth application-default login`, or set GOOGLE_APPLICATION_CREDENTIALS",
    "az": "Set AZURE_STORAGE_CONNECTION_STRING, or AZURE_STORAGE_ACCOUNT_NAME and run `az login`; "
    "for a public container, set AZURE_STORAGE_ANON=true",
    "hf": "Accept the dataset's terms on its page, and run `hf auth login` or set HF_TOKEN",
}

_CHECKSUMS = ("request_checksum_calculation", "response_checksum_validation")

_MAX_BULK_DELETE = 1000
"""The number of objects that S3 deletes in one request."""


def connect(uri: str, s3_attempts: int) -> tuple[Any, str]:
    """Return the fsspec file system for a remote URI, and the path within that file system.

    Raises:
        UserError: the store is not supported, or its package is not installed.
    """
    scheme, _, path = uri.partition("://")
    if scheme == "hf":
        return hub_datasets.connect(uri)
    if scheme == "s3":
        # Many S3-compatible stores reject botocore's optional checksums. Signatures cover the content anyway.
        checksums = {name: os.environ.get(f"AWS_{name.upper()}", "when_required") for name in _CHECKSUMS}
        retries = {"mode": "standard", "max_attempts": s3_attempts}
        fs = fsspec.filesystem("s3", config_kwargs={"retries": retries, **checksums})
    elif scheme == "gs":
        # Google's own client is anonymous with an emulator, too.
        token = "anon" if os.environ.get("STORAGE_EMULATOR_HOST") else None
        # Use the core class, because the class that `gcsfs` exports also queries a second, experimental
        # service about each bucket.
        fs = _import_extra("gcsfs.core", "gcs", uri).GCSFileSystem(token=token)
    elif scheme == "az":
        # By default, adlfs 2025.8 is anonymous and ignores `az login`. Parse the variable as its later
        # versions do.
        anon = os.environ.get("AZURE_STORAGE_ANON", "").lower() not in ("", "0", "f", "false")
        fs = _import_extra("adlfs", "azure", uri).AzureBlobFileSystem(anon=anon)
    else:
        fix = "Use a local path, s3://bucket/key, gs://bucket/key, az://container/key or hf://datasets/owner/name"
        raise UserError(f"storage {scheme!r} is not supported", uri, fix)
    # Listings are cached by default, but other processes may publish at any time.
    fs.invalidate_cache()
    return fs, path


def _import_extra(module: str, extra: str, uri: str) -> ModuleType:
    try:
        return importlib.import_module(module)
    except ImportError as error:
        fix = f"Install it in the checkout of nextscale: pip install '.[{extra}]'"
        raise UserError(f"this store needs the extra `{extra}`", uri, fix) from error


def objects(uri: str, fs: Any, folder: str) -> Iterator[tuple[str, int, str]]:
    """Yield the path, size and version of every object below a folder, skipping folder markers."""
    own = {"s3": _s3_objects, "az": _azure_objects}.get(uri.partition("://")[0])
    listed = own(fs, folder) if own else fs.find(folder, detail=True).values()
    found = [(one["name"], int(one["size"]), version(one)) for one in listed if one["type"] == "file"]
    folders = {name.rpartition("/")[0] for name, *_ in found}
    for name, size, mark in found:
        # Web consoles and Hadoop write such marker objects to stand for folders.
        if not (name.endswith("/") or (size == 0 and (name.endswith("_$folder$") or name in folders))):
            yield name, size, mark


def remove(uri: str, fs: Any, path: str) -> None:
    """Delete the object at a path, and all objects below it.

    The `rm` of fsspec is not used, because it takes a name such as `run[1]` for a pattern. So do its `copy`,
    `mv`, `get`, `put` and `cat`; their variants for one file, such as `rm_file`, do not.
    """
    path = path.rstrip("/")
    if not fs.exists(path):
        return
    is_s3 = uri.startswith("s3://")
    names = [one["name"] for one in _s3_objects(fs, f"{path}/")] if is_s3 else fs.find(path)
    names += [path] * (is_s3 and "/" in path and fs.isfile(path))
    for batch in batched(names, _MAX_BULK_DELETE, strict=False):
        if not (is_s3 and len(batch) > 1 and _delete_in_bulk(fs, batch)):
            for name in batch:
                fs.rm_file(name)


def _delete_in_bulk(fs: Any, paths: Sequence[str]) -> bool:
    """Delete objects of one S3 bucket with a single request, and return whether all of them are gone."""
    objects = {"Objects": [{"Key": path.partition("/")[2]} for path in paths], "Quiet": True}
    try:
        reply = fs.call_s3("delete_objects", Bucket=paths[0].partition("/")[0], Delete=objects)
    except OSError:  # The request needs a checksum, and some stores do not support botocore's kind.
        return False
    return not reply.get("Errors")


def _azure_objects(fs: Any, folder: str) -> Iterator[dict[str, Any]]:
    """Yield an fsspec-style entry for every Azure blob below a folder.

    The `find` of adlfs is not used, because it reports folder markers as files and a missing container as
    empty.
    """
    container, _, prefix = folder.partition("/")

    async def blobs() -> list[Any]:
        client = fs.service_client.get_container_client(container)
        return [one async for one in client.list_blobs(name_starts_with=prefix, include=["metadata"])]

    for blob in sync(fs.loop, blobs):
        marks = {name.lower() for name, value in (blob.metadata or {}).items() if value == "true"}
        kind = "directory" if marks & {"hdi_isfolder", "is_directory"} else "file"
        yield {"name": f"{container}/{blob.name}", "size": blob.size, "type": kind, "etag": blob.etag}


def _s3_objects(fs: Any, folder: str) -> Iterator[dict[str, Any]]:
    """Yield an fsspec-style entry for every S3 object below a folder, listing one page at a time.

    The `find` of s3fs is not used, because it compares each subfolder with all others.
    """
    bucket, _, prefix = folder.partition("/")
    wanted = {"Bucket": bucket, "Prefix": prefix}
    while True:
        page = fs.call_s3("list_objects_v2", **wanted)
        for one in page.get("Contents", ()):
            yield {**one, "name": f"{bucket}/{one['Key']}", "size": one["Size"], "type": "file"}
        if not page.get("IsTruncated"):
            return
        wanted["ContinuationToken"] = page["NextContinuationToken"]


def version(info: dict[str, Any]) -> str:
    """Return a string that changes with an object's content, such as its ETag, from fsspec's `info`."""
    marks = (info.get(name) for name in ("ETag", "md5Hash", "generation", "blob_id", "etag", "LastModified"))
    return str(next(filter(None, marks), "")).strip('"')


def explain(uri: str, error: BaseException) -> UserError:
    """Convert any exception from an object store into a one-line `UserError` with advice.

    The result is deliberately not an OSError, which decoders would take as a sign of damaged content.
    """
    scheme, _, path = uri.partition("://")
    name = type(error).__name__
    text = f"{name} {error} {error.__cause__ or ''} {error.__context__ or ''}"

    def says(*words: str) -> bool:
        return any(word in text for word in words)

    if says("NoCredentialsError", "Unable to locate credentials"):
        fix = "Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or a profile"
        return UserError("no S3 credentials", uri, fix)
    if says("bucket does not exist", "NoSuchBucket", "ContainerNotFound"):
        bucket = path.partition("/")[0]
        return UserError(f"bucket {bucket!r} does not exist", uri, "Create it or correct the name")
    if name in ("RepositoryNotFoundError", "RevisionNotFoundError"):
        fix = "Check the name and the revision; for a private one, run `hf auth login` or set HF_TOKEN"
        return UserError("no such dataset or revision", uri, fix)
    if says("ExpiredToken", "TokenRefreshRequired"):
        return UserError("the credentials have expired", uri, "Renew them and run again; nothing is lost")
    if says("InvalidObjectState", "BlobArchived"):
        return UserError("the object is archived", uri, "Restore it, then run again")
    if isinstance(error, PermissionError) or says(*_DENIED):
        return AccessDeniedError("access denied", uri, _CREDENTIALS[scheme])
    if name in _NETWORK_ERRORS:
        who, what = (
            ("S3 endpoint", "AWS_ENDPOINT_URL and the network")
            if scheme == "s3"
            else ("store", "the network")
        )
        return UserError(f"the {who} does not answer", uri, f"Check {what}")
    if isinstance(error, FileNotFoundError):
        return UserError("no such file", uri, "Check the key")
    said = one_line(error) or name
    return UserError(f"the store failed ({said})", uri, _advise_on_unknown_error(scheme, text))


def _advise_on_unknown_error(scheme: str, text: str) -> str:
    if scheme == "s3" and "checksum" in text.lower():
        return f"Set {' and '.join(f'AWS_{name.upper()}' for name in _CHECKSUMS)} to when_required"
    # The answer to a HEAD request has no body, in which S3 would name the reason.
    if scheme == "s3" and "(400) when calling the Head" in text:
        return "Check whether the credentials have expired, and the region. Then run again; nothing is lost"
    return "Run the command again when the store works; nothing is lost"
