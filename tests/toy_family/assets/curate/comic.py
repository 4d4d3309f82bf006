from nextscale.assets.checks import DOCUMENTS, UNIQUE_IDS, thresholds_hold
from nextscale.assets.curate.plugin_stages import score_assets
from nextscale.assets.ingest.fetch import records_asset
from nextscale.assets.job_asset import stage
from nextscale.jobs.curate.comic.rules import RULES
from nextscale.jobs.curate.comic.settings import ComicCuration, MeasureComics, WriteComics
from nextscale.jobs.curate.scores.settings import bounds_of


def assets(recipe):
    source, own = recipe.sources.given().get("comic"), recipe.curation.get_section(ComicCuration)
    if source is None:
        return []
    scores = score_assets("comic/measured", recipe._scores_of("comic"), source, own.filters.max_bytes)
    return [
        stage(
            "comic/measured",
            "curate.comic.measure",
            (records_asset(recipe, "comic"),),
            MeasureComics(source=source, max_bytes=own.filters.max_bytes),
            "Every comic, measured.",
        ),
        *scores,
        stage(
            "comic/strips",
            "curate.comic.write",
            ("comic/measured", *(one.key for one in scores)),
            WriteComics(source=source, filters=own.filters, scores=bounds_of(recipe._scores_of("comic"))),
            "The kept comics.",
            (UNIQUE_IDS, DOCUMENTS, thresholds_hold(RULES, "filters")),
            tokens="comic",
        ),
    ]
