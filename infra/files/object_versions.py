"""List and delete the old versions that a versioned S3 bucket keeps of replaced and deleted objects."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from nextscale.infra.files import storage


class OldVersion(NamedTuple):
    """An earlier content of an object, which anyone with access to the bucket's versions can still read."""

    uri: str
    version: str


def list_old_versions(folder: str) -> list[OldVersion]:
    """Return the versions below a folder that are not current. A folder that is not on S3 has none.

    Raises:
        UserError: the store refuses, for example without the permission `s3:ListBucketVersions`.
    """

    def find(fs: Any, path: str) -> list[OldVersion]:
        bucket, _, prefix = f"{path.rstrip('/')}/".partition("/")
        found, start = [], dict[str, str]()
        while True:
            page = fs.call_s3("list_object_versions", Bucket=bucket, Prefix=prefix, **start)
            old = (one for one in page.get("Versions", ()) if not one["IsLatest"])
            found += [OldVersion(f"s3://{bucket}/{one['Key']}", one["VersionId"]) for one in old]
            if not page.get("IsTruncated"):
                return found
            names = ("KeyMarker", "VersionIdMarker")
            start = {name: page[f"Next{name}"] for name in names if page.get(f"Next{name}")}

    return storage._guard(folder, find) if folder.startswith("s3://") else []


def delete_versions(versions: Iterable[OldVersion]) -> None:
    """Delete versions for good. The current content of each object stays as it is.

    Raises:
        UserError: the store refuses, for example because of an object lock.
    """

    def delete(one: OldVersion) -> None:
        bucket, _, key = one.uri.removeprefix("s3://").partition("/")
        request = {"Bucket": bucket, "Key": key, "VersionId": one.version}
        storage._guard(one.uri, lambda fs, _path: fs.call_s3("delete_object", **request))

    storage._concurrently(delete, versions, "s3://")
