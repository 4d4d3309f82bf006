"""Generate the reference page of the fixed limits, with the values of the code's constants."""

from __future__ import annotations

from pkgutil import resolve_name

from docs.tools.markdown import page, table

INTRODUCTION = """\
No setting changes these limits. The limits that you can change are among the [filter rules](rules.md) and
the [recipe keys](recipe.md). [Limits of the readers](sources.md#limits-of-the-readers) says how much of a
dataset is searched for captions and splits."""

_SOURCES = "jobs.ingest.sources"
_GENERATE_PAGE = "pipelines.pages.generate.generate_page"

LIMITS = {
    "Data": {
        "bytes of a caption file": f"{_SOURCES}:MAX_CAPTION_BYTES",
        "bytes of a row of a CSV file": f"{_SOURCES}.text_files.csv_rows:MAX_ROW_BYTES",
        "lines of a row of a CSV file": f"{_SOURCES}.text_files.csv_rows:MAX_ROW_LINES",
        "levels of nesting in a JSON row": f"{_SOURCES}.table_reader:MAX_DEPTH",
        "bytes of a workbook, unpacked": f"{_SOURCES}.text_files.workbooks:MAX_WORKBOOK_BYTES",
        "bytes of an element of a JSON array": f"{_SOURCES}.text_files.json_array:MAX_ELEMENT_BYTES",
        "images of an edit": f"{_SOURCES}.drafts:MAX_PICTURES",
        "pixels of a video's frame": "jobs.common.media.videos:MAX_PIXELS",
        "seconds of a video": "jobs.common.media.videos:MAX_SECONDS",
        "seconds of a clip; a longer shot is split": "jobs.curate.video.clips:MAX_SECONDS",
        "records of one correction": "assets.home.corrections:MAX_RECORDS",
        "characters of a corrected text": "jobs.curate.corrections.log:MAX_TEXT",
        "bytes of a VLM's reply": "jobs.common.vlm.client:MAX_REPLY",
    },
    "Recipes": {
        "bytes of a recipe": "infra.config.safe_yaml:MAX_BYTES",
        "keys and values of a recipe": "infra.config.safe_yaml:MAX_VALUES",
        "levels of nesting in a recipe": "infra.config.safe_yaml:MAX_DEPTH",
        "bytes of the data files that are copied with a plug-in": "infra.plugins.archive:MAX_DATA_BYTES",
    },
    "Generating and serving": {
        "bytes of an input image": "model.inference.options:MAX_IMAGE_BYTES",
        "bytes of a prompt file": "jobs.generate.prompt_files:MAX_BYTES",
        "bytes of a request": "infra.system.web:MAX_BODY_BYTES",
        "input images of a request": "jobs.generate.serve.bodies:MAX_PICTURES",
        "pixels of all images of a request": "jobs.generate.serve.bodies:MAX_PIXELS",
        "pixels per side of a requested size": "jobs.generate.serve.bodies:MAX_SIDE",
    },
    "Web UI": {
        "trainings of a sweep": "pipelines.pages.training.launch_form:MAX_SWEEP",
        "requests in the queue": "pipelines.pages.training.launch_queue:MAX_REQUESTS",
        "megabytes of a dataset's download": "pipelines.pages.data.dataset_download:MAX_MEGABYTES",
        "records that a page loads": "pipelines.pages.common.snapshot:MOST_RECORDS",
        "images in the Generate page's history": f"{_GENERATE_PAGE}:MAX_HISTORY_IMAGES",
        "bytes of that history, with its input images": f"{_GENERATE_PAGE}:MAX_HISTORY_BYTES",
        "generated images that wait for their page": "pipelines.pages.generate.resumable:MAX_RECORDINGS",
        "seconds for which they wait": "pipelines.pages.generate.resumable:KEEP_SECONDS",
    },
}
"""The constant that holds each limit, as `module:NAME`, by heading and by description."""


def limits_page() -> str:
    """Return the Markdown page with a table of limits for each heading of `LIMITS`."""
    blocks = ["# Limits", INTRODUCTION]
    for heading, limits in LIMITS.items():
        rows = ((what, f"{resolve_name(f'nextscale.{name}'):,.0f}") for what, name in limits.items())
        blocks += [f"## {heading}", table(("what", "at most"), rows)]
    return page(blocks)
