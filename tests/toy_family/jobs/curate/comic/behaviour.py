from nextscale.infra.outputs.document import Document, TextSegment
from nextscale.jobs.curate.behaviour import ANY_SIZE, Behaviour
from nextscale.jobs.curate.documents import picture_segment
from nextscale.jobs.ingest.sources.read import read_records


class ComicBehaviour(Behaviour):
    def build_documents(self, batch, source, forgotten=None):
        rows = {row["source"]: row for row in batch.rows}
        for record in read_records(source, batch.shard, ANY_SIZE, batch.sources):
            row, segments, media = rows[record.source], [], {}
            for number, line in enumerate(record.text.splitlines()):
                panel = picture_segment(row["sample_id"], number, row["pictures"][number], loss=True)
                segments += [TextSegment(text=line), panel]
                media[panel.member] = record.images[number]
            fields = {"segments": segments, "metadata": {"source": record.source}}
            yield Document(sample_id=row["sample_id"], family="comic", **fields), media


BEHAVIOUR = ComicBehaviour()
