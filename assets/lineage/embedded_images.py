"""Find the images inside records, such as those of a page, so that one can be traced or forgotten alone."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from nextscale.assets.home.forgotten_images import WITH_SEVERAL_IMAGES, read_embedded
from nextscale.assets.lineage.home import LineageOutputs, files
from nextscale.infra.families import SOURCE_SPECS
from nextscale.infra.files import storage
from nextscale.jobs.curate.forgotten import list_embedded


@dataclass(frozen=True)
class EmbeddedImage:
    """One appearance of an image in a record."""

    image_id: int
    record_id: int
    family: str
    name: str
    """The image's name in its source, or its URL."""
    location: str


def iter_embedded_images(home: LineageOutputs) -> Iterator[EmbeddedImage]:
    """Yield every image that a measuring stage has listed in its column `EMBEDDED_IMAGES`."""
    stages = {SOURCE_SPECS[family].measuring_stage for family in WITH_SEVERAL_IMAGES}
    for place in (one for one in home.curated if one.asset.key in stages):
        paths = (path for path in files(place, "data/") if path.endswith(".scores.parquet"))
        for row in (row for path in paths for row in read_embedded(storage.join(place.folder, path))):
            for image in list_embedded(row):
                name = image["source"] or ""
                location = name if "://" in name else home.record(place, name)
                yield EmbeddedImage(image["sample_id"], row["sample_id"], place.asset.family, name, location)


def find_embedded_images(home: LineageOutputs, texts: Sequence[str]) -> dict[str, list[EmbeddedImage]]:
    """Return the images that each text names: by path, URL or name if any does, or else by the name's end."""
    exact: dict[str, list[EmbeddedImage]] = {text: [] for text in texts}
    by_end: dict[str, list[EmbeddedImage]] = {text: [] for text in texts}
    locations = {text: storage.absolute(text) for text in texts}
    for image in iter_embedded_images(home) if texts else ():
        for text, location in locations.items():
            if image.name == text or image.location == location:
                exact[text].append(image)
            elif image.name.endswith((f"/{text}", f"#{text}")):
                by_end[text].append(image)
    return {text: exact[text] or by_end[text] for text in texts}
