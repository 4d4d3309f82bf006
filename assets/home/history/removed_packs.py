"""Keep the lineage of packs that a takedown removes, so that earlier models still know what they read.

`removed-packs/<stage>/<fingerprint>/` has the manifest, the catalogues and the lists of contents of the
packs. Its files of packs have only the packs' numbers, and no token.
"""

from __future__ import annotations

from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import MANIFEST, find_manifest, read_table, table_bytes

AREA = "removed-packs"


def locate_remains(packs: str) -> str:
    """Return the folder that keeps the lineage of a folder of packs after its removal."""
    home, _, stage, fingerprint = packs.rsplit("/", 3)
    return storage.join(home, AREA, stage, fingerprint)


def is_removed(folder: str) -> bool:
    """Return whether a folder has only the lineage of removed packs."""
    return folder.split("/")[-3:-2] == [AREA]


def locate_original(folder: str) -> str:
    """Return the folder that removed packs were in. Any other output's folder is returned unchanged."""
    return "/packs/".join(folder.rsplit(f"/{AREA}/", 1)) if is_removed(folder) else folder


def keep_lineage(packs: str) -> None:
    """Copy the lineage of finished packs that are about to be removed. The manifest is written last."""
    if (manifest := find_manifest(packs)) is None:
        return
    for path in (*manifest.paths(".parquet"), MANIFEST):
        uri, is_whole = (
            storage.join(packs, path),
            path.startswith(("data/catalogue", "data/contents", MANIFEST)),
        )
        data = storage.read_bytes(uri) if is_whole else table_bytes(read_table(uri, ["pack"]))
        storage.publish_bytes(storage.join(locate_remains(packs), path), data)
