import hashlib

import pyarrow as pa

from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import BASE_FIELDS, count_rows
from nextscale.infra.outputs.document import sample_id
from nextscale.jobs.common.media.images import decode, picture_format
from nextscale.jobs.curate.comic.settings import MeasureComics
from nextscale.jobs.curate.forgotten import EMBEDDED_IMAGES
from nextscale.jobs.curate.pictures.measures import measure as measure_image
from nextscale.jobs.curate.stages import Measures, measure
from nextscale.jobs.ingest.sources import ComicRecord

PANEL = pa.struct({"sha256": pa.string(), "format": pa.string(), "width": pa.int32(), "height": pa.int32()})
SCHEMA = pa.schema(
    [
        *(field for field in BASE_FIELDS if field.name != "status"),
        ("shard", pa.string()),
        ("bytes", pa.int64()),
        ("opening", pa.string()),
        ("panels", pa.int32()),
        ("pictures", pa.list_(PANEL)),
        EMBEDDED_IMAGES,
    ]
)


def run(spec: JobSpec[MeasureComics], report):
    source, max_bytes = spec.settings.source, spec.settings.max_bytes
    measures = Measures(ComicRecord, source, max_bytes, measure_comic, SCHEMA, hidden=(EMBEDDED_IMAGES.name,))
    catalogue, files = measure(spec, report, measures, "comics")
    return commit(spec, files, count_rows(catalogue), {})


def measure_comic(record, shard):
    panels = [measure_panel(f"{record.source}-{n}.png", data) for n, data in enumerate(record.images)]
    return {
        "sample_id": sample_id("comic", [(record.text or record.source).encode(), *record.images]),
        "source": record.source,
        "reason": record.reason,
        "detail": record.detail,
        "shard": shard.name,
        "bytes": sum(map(len, record.images)),
        "opening": (record.text or "")[:10],
        "panels": len(panels),
        "pictures": panels,
        EMBEDDED_IMAGES.name: panels,
    }


def measure_panel(name, data):
    image = decode(data, 1 << 20)
    file = {"source": name, "sha256": hashlib.sha256(data).hexdigest(), "format": picture_format(data)}
    return file | {"width": image.width, "height": image.height} | measure_image(image)
