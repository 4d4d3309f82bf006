"""This module declares the curation stages that turn web pages into interleaved documents."""

from __future__ import annotations

from collections import Counter

from nextscale.assets.checks import (
    DECODABLE,
    DOCUMENTS,
    UNIQUE_IDS,
    Check,
    Published,
    Verdict,
    no_problems,
    thresholds_hold,
)
from nextscale.assets.curate.plugin_stages import score_assets
from nextscale.assets.ingest.fetch import records_asset
from nextscale.assets.ingest.reader_corrections import (
    LANGUAGE_CORRECTION,
    SIGNATURE_CHANGE,
    list_redaction_fixes,
)
from nextscale.assets.job_asset import JobAsset, stage
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.curate.pictures.settings import ScoreSettings
from nextscale.jobs.curate.scores.settings import bounds_of
from nextscale.jobs.curate.web.rules import RULES
from nextscale.jobs.curate.web.settings import PageFilterSettings, PageWriteSettings, WebCuration
from nextscale.jobs.ingest.sources.settings import without_fetch
from nextscale.jobs.recipe import Recipe

_FIXES = {
    "no_file": "Use a folder that contains the images too, such as the root of the site",
    "bad_path": "They are outside the source's folder; use a folder that contains them",
    "not_downloaded": "To download them, add `fetch: {}` to the source",
}
_MAX_LOST = 0.2
_READING_CORRECTION = (
    "boilerplate, private comments and the markup of site generators are left out, and formulas and tables "
    "keep their meaning"
)


def assets(recipe: Recipe) -> list[JobAsset]:
    """Return the curation assets of web pages in order, or an empty list if the recipe has no such source."""
    if recipe.sources.web is None:
        return []
    source, curation = without_fetch(recipe.sources.web), recipe.curation.get_section(WebCuration)
    images = curation.images
    scorers = recipe._scores_of("web")
    scores = score_assets("web/scored", scorers, source, images.max_bytes)
    return [
        stage(
            "web/scored",
            "curate.web.score",
            (records_asset(recipe, "web"),),
            ScoreSettings(source=source, max_bytes=images.max_bytes, max_pixels=images.max_pixels),
            "Every page, with the measures of its text and of each of its images.",
            (IMAGES_FOUND,),
            version="4",
            corrections={"2": _READING_CORRECTION, "3": SIGNATURE_CHANGE, "4": LANGUAGE_CORRECTION},
        ),
        *scores,
        stage(
            "web/filtered",
            "curate.web.filter",
            ("web/scored", *(one.key for one in scores)),
            PageFilterSettings(**{**dict(curation), "scores": bounds_of(scorers)}),
            "Pages that pass every threshold and are not duplicates, without their icons, logos and banners.",
            (UNIQUE_IDS, thresholds_hold(RULES, "filters")),
            only_decides=True,
        ),
        stage(
            "web/interleaved",
            "curate.web.interleave",
            ("web/filtered",),
            PageWriteSettings(source=source),
            "The pages, cut into documents of interleaved texts and images, as WebDataset tars.",
            (UNIQUE_IDS, PAGES_WHOLE, FITS_LEVELS, DECODABLE, DOCUMENTS),
            records_from=(),
            tokens="web",
            latest_fixes=list_redaction_fixes(source, recipe.curation.redact),
        ),
    ]


def _check_images_found(output: Published) -> Verdict:
    unusable = Counter[str](output.manifest.metadata["lost_images"])
    lost = Counter({reason: unusable[reason] for reason in _FIXES})
    total = unusable.total() + sum(map(len, output.kept()["pictures"].to_pylist()))
    counted, reason = f"{lost.total():,} of {total:,} images are missing", lost.most_common(1)[0][0]
    if lost.total() <= _MAX_LOST * total:
        return Verdict(True, counted, {**lost})
    return Verdict(False, f"{counted}, most as {reason}. {_FIXES[reason]}", {**lost})


def _check_pages_whole(output: Published) -> Verdict:
    (folder,) = output.inputs["web/filtered"]
    pages = read_table(storage.join(folder, CATALOGUE), ["source", "status", "text_bytes"]).to_pylist()
    images = read_table(storage.join(folder, "data/images.parquet"), ["source", "status"]).to_pylist()
    left = Counter((row["source"], "images") for row in images if row["status"] == "kept")
    left.update({(row["source"], "bytes"): row["text_bytes"] for row in pages if row["status"] == "kept"})
    for row in output.catalogue().select(["page", "text_bytes", "pictures"]).to_pylist():
        left.subtract(
            {(row["page"], "bytes"): row["text_bytes"], (row["page"], "images"): len(row["pictures"])}
        )
    problems = [f"the pieces of {page} lack {n} {noun}" for (page, noun), n in left.items() if n]
    return no_problems(problems, "the pieces add up to their pages")


def _check_fits_levels(output: Published) -> Verdict:
    if output.context is None:
        return Verdict(True, "no level is known")
    recipe, counts = output.context.recipe, list(map(len, output.kept()["pictures"].to_pylist()))
    problems = []
    for name in recipe.levels_of("web"):
        limit = recipe.levels[name].max_frames
        if beyond := [count - limit for count in counts if count > limit]:
            problems.append(
                f"level {name} ends {len(beyond):,} documents after {limit} images, and so leaves out "
                f"{sum(beyond):,} images. To use all: curation.web.documents.max_images={limit}"
            )
    return no_problems(problems, f"{len(counts):,} documents are whole at every level")


IMAGES_FOUND = Check(
    "images_found", "At most a fifth of the pages' images are missing.", _check_images_found, blocks=False
)
PAGES_WHOLE = Check(
    "pages_whole", "Every byte of text and every kept image of a page is in one piece.", _check_pages_whole
)
FITS_LEVELS = Check(
    "fits_levels", "No level shortens a document to its `max_frames`.", _check_fits_levels, blocks=False
)
