"""Define `Site`, the state that all routes of the web UI share, and set up the HTML templates."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Annotated, Any
from urllib.parse import quote, urlencode

import jinja2
from fastapi import Depends, Request
from fastapi.responses import HTMLResponse

from nextscale.assets.home.corrections import read_corrections
from nextscale.infra.errors import UserError
from nextscale.infra.launching.job_progress import format_duration
from nextscale.infra.system.url_secrets import remove_url_secrets
from nextscale.pipelines.pages.common.commands import Commands
from nextscale.pipelines.pages.common.snapshot import SnapshotCache
from nextscale.pipelines.pages.data.catalogues import Catalogues
from nextscale.pipelines.pages.data.recounts import Recounts
from nextscale.pipelines.pages.navigation import build_navigation
from nextscale.pipelines.workspace.models.comparison import format_yaml
from nextscale.pipelines.workspace.models.series import FINAL_VALUES

DAGSTER = "/dagster"

_FOLDER = Path(__file__).parent
_RECIPE_LOCK = threading.Lock()


def refuse_switch(name: str, _on: bool) -> None:
    """Raise the `UserError` for switching a sensor or a schedule in a web UI that runs without Dagster."""
    raise UserError("cannot be switched without Dagster", name, "Start the web UI with: nextscale up")


@dataclass(frozen=True)
class Site:
    """The shared state of one home's web UI: its snapshot cache, catalogue reader, recounts and commands."""

    home: SnapshotCache
    catalogues: Catalogues
    recounts: Recounts
    commands: Commands
    reload: Callable[[], None]
    """The callback that makes Dagster reload its code location and the recipe. It does not wait for that."""
    read_only: bool = False
    switch_trigger: Callable[[str, bool], None] = refuse_switch
    """The callback that switches a Dagster sensor or schedule on or off, by its name."""

    def list_notices(self) -> list[str]:
        """Return a message for each damaged file without which the pages still work."""
        notices = []
        for read in (partial(read_corrections, self.home.uri), self.commands.queue.read):
            try:
                read()
            except UserError as error:
                notices.append(str(error))
        return notices

    @contextmanager
    def changing_recipe(self) -> Iterator[None]:
        """Let one request at a time read and store the home's recipe, and then make Dagster load it.

        Raises:
            UserError: a running or queued command could overwrite the change.
        """
        with _RECIPE_LOCK:
            self.commands.require_settled()
            yield
            self.commands.dismiss()  # Its result belongs to the earlier recipe.
            self.home.look()  # This refreshes Dagster's local copy of a remote recipe.
            self.reload()

    def page(self, template: str, status: int = 200, **values: Any) -> HTMLResponse:
        """Render a template as an HTML response. All values are HTML-escaped.

        The read-only UI is shared with other people, so its pages lack the secrets of URLs.
        """
        templates = _SHARED_TEMPLATES if self.read_only else _TEMPLATES
        return HTMLResponse(templates.get_template(f"{template}.html").render(site=self, **values), status)


async def _site(request: Request) -> Site:
    site: Site = request.app.state.site
    return site


Here = Annotated[Site, Depends(_site)]


def link(path: str, /, **query: Any) -> str:
    """Build a URL on this server from a path and query parameters, leaving out empty values."""
    given = urlencode({name: value for name, value in query.items() if value not in (None, "")}, doseq=True)
    return quote(path) + (f"?{given}" if given else "")


def _readable(value: Any) -> str:
    """Format a number, list or dict for display, such as `12,345`, `0.1235` or `64, 64`."""
    if isinstance(value, list):
        return ", ".join(map(_readable, value))
    if isinstance(value, dict):
        return "; ".join(f"{name} {_readable(one)}" for name, one in value.items())
    if isinstance(value, bool) or not isinstance(value, int | float):
        return str(value)
    return f"{value:,.0f}" if abs(value) >= 1000 else f"{value:z.4g}"


def _hide_secrets(value: object) -> object:
    """Remove the secrets of URLs from a value that a template prints. HTML stays marked as HTML."""
    if (cleaned := remove_url_secrets(text := str(value))) == text:
        return value
    return type(value)(cleaned) if isinstance(value, str) else cleaned


_TEMPLATES = jinja2.Environment(
    loader=jinja2.FileSystemLoader([_FOLDER / "templates", *sorted(_FOLDER.glob("*/templates"))]),
    autoescape=True,
    undefined=jinja2.StrictUndefined,
    trim_blocks=True,
    lstrip_blocks=True,
)
_TEMPLATES.globals |= {
    "link": link,
    "build_navigation": build_navigation,
    "DAGSTER": DAGSTER,
    "FINAL_VALUES": FINAL_VALUES,
}
_TEMPLATES.filters |= {
    "readable": _readable,
    "first_few": islice,
    "yaml": format_yaml,
    "duration": format_duration,
}
_SHARED_TEMPLATES = _TEMPLATES.overlay(finalize=_hide_secrets)
