"""Run the stages of text-to-image curation in order, each on the outputs of the previous ones."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from pathlib import Path

from nextscale.infra.config.section import Section
from nextscale.infra.job import Job, JobSpec, Resources
from nextscale.infra.outputs.manifest import Output
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.vlm.settings import VlmSettings
from nextscale.jobs.curate.pictures import embed
from nextscale.jobs.curate.pictures.settings import EmbedSettings, ScoreSettings
from nextscale.jobs.curate.t2i import balance, caption, deduplicate, score, select, topics
from nextscale.jobs.curate.t2i import filter as filter_job
from nextscale.jobs.curate.t2i.settings import (
    BalanceSettings,
    CaptionSettings,
    DeduplicateSettings,
    FilterSettings,
    SelectSettings,
    T2ICuration,
    TopicSettings,
)
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.settings import Source
from nextscale.jobs.ingest.sources.shards import publish_shards

Step = tuple[str, Job, tuple[str, ...], Section]


def run_stages(
    source: Source,
    home: Path,
    curation: T2ICuration,
    *,
    finished: dict[str, str] | None = None,
    only: Collection[str] | None = None,
    workers: int | None = None,
    encoder: str | None = None,
    vlm: VlmSettings | None = None,
    cache: str | None = None,
    earlier: Sequence[str] = (),
    drop: str = "t2i-0000",
) -> dict[str, str]:
    """Run the stages that a recipe's section requires; return the output folder of each.

    Args:
        source: listed as one drop.
        home: folder of the outputs.
        curation: the section.
        finished: outputs that already exist.
        only: names of the stages to run; default: all.
        workers: number of workers for each job.
        encoder: a pretrained semantic encoder.
        vlm: the model that writes captions.
        cache: cache of the VLM's answers.
        earlier: `deduplicated` folders of earlier drops.
        drop: name of this drop.
    """
    folders = dict(finished or {})
    if not folders:
        folders["raw/t2i"] = str(home / "raw")
        publish_shards(Output(folders["raw/t2i"]), list_shards("t2i", source))
    for name, job, inputs, settings in steps(source, curation, encoder, vlm):
        if only is not None and name not in only:
            continue
        folders[name] = str(home / name)
        spec = JobSpec[type(settings)](  # type: ignore[misc]
            asset=f"t2i/{name}",
            partition=drop,
            fingerprint="f",
            inputs={key: [folders[key.removeprefix("t2i/")]] for key in inputs}
            | ({"t2i/deduplicated": list(earlier)} if name == "deduplicated" else {}),
            output=folders[name],
            cache=cache,
            settings=settings,
            resources=Resources(workers=workers),
        )
        job(spec, SilentReporter())
    return folders


def steps(source: Source, curation: T2ICuration, encoder: str | None, vlm: VlmSettings | None) -> list[Step]:
    """Name, job, inputs and settings of each stage, in order."""
    filters, embedding = curation.filters, curation.embedded
    sizes = {"max_bytes": filters.max_bytes, "max_pixels": filters.max_pixels}
    usable = curation.captions if vlm is None else None
    judged = FilterSettings(
        filters=filters,
        duplicates=curation.duplicates,
        captions=usable,
        altered_copies=True if curation.altered_copies else None,
    )
    embedded: list[Step] = []
    if embedding is not None:
        vectors = EmbedSettings(
            source=source, max_pixels=filters.max_pixels, embedding=embedding, pretrained=encoder
        )
        inputs = ("t2i/filtered", "t2i/embedded", "t2i/scored")
        embedded = [
            ("embedded", embed.run, ("t2i/scored",), vectors),
            ("selected", select.run, inputs, SelectSettings(selection=curation.selection, captions=usable)),
        ]
    before = "t2i/selected" if embedded else "t2i/filtered"
    read = (before, "t2i/embedded") if curation.topics.by == "picture" else (before,)
    topic_settings = TopicSettings(
        topics=curation.topics,
        order=list(curation.topics.taxonomy),
        embedding=embedding,
        pretrained=encoder,
    )
    captions = CaptionSettings(source=source, captions=curation.captions, vlm=vlm)
    similarity = curation.selection.min_similarity if curation.similar_across_drops else None
    unlike_earlier = DeduplicateSettings(
        duplicates=curation.duplicates,
        captions=usable,
        min_similarity=similarity,
        altered_copies=True if curation.altered_copies == "across_drops" else None,
    )
    compared = ("t2i/balanced", "t2i/scored", *(["t2i/embedded"] if similarity else []))
    return [
        ("scored", score.run, ("raw/t2i",), ScoreSettings(source=source, **sizes)),
        ("filtered", filter_job.run, ("t2i/scored",), judged),
        *embedded,
        ("topics", topics.run, read, topic_settings),
        ("balanced", balance.run, ("t2i/topics",), BalanceSettings(balance=curation.balance)),
        ("deduplicated", deduplicate.run, compared, unlike_earlier),
        ("captioned", caption.run, ("t2i/deduplicated",), captions),
    ]
