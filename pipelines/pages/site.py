"""What every page has at hand, and how it becomes HTML."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any
from urllib.parse import quote, urlencode

import jinja2
from fastapi import Depends, Request
from fastapi.responses import HTMLResponse

from nextscale.pipelines.pages.catalogues import Catalogues
from nextscale.pipelines.pages.commands import Commands
from nextscale.pipelines.pages.home import Home
from nextscale.pipelines.pages.recounts import Recounts

DAGSTER = "/dagster"


@dataclass(frozen=True)
class Site:
    """The pages of one home."""

    home: Home
    catalogues: Catalogues
    recounts: Recounts
    commands: Commands
    reload: Callable[[], None]
    """Makes Dagster read the recipe again."""
    read_only: bool = False

    def page(self, template: str, status: int = 200, **values: Any) -> HTMLResponse:
        """Fill a template; it escapes every value."""
        return HTMLResponse(_TEMPLATES.get_template(f"{template}.html").render(site=self, **values), status)


async def _site(request: Request) -> Site:
    site: Site = request.app.state.site
    return site


Here = Annotated[Site, Depends(_site)]


def link(path: str, /, **query: Any) -> str:
    """An address on this server; empty values are left out."""
    given = urlencode({name: value for name, value in query.items() if value not in (None, "")}, doseq=True)
    return quote(path) + (f"?{given}" if given else "")


def _readable(value: Any) -> str:
    """A value for people: `12,345`, `0.1235`, `64, 64`."""
    if isinstance(value, list):
        return ", ".join(map(_readable, value))
    if isinstance(value, dict):
        return "; ".join(f"{name} {_readable(one)}" for name, one in value.items())
    if isinstance(value, bool) or not isinstance(value, int | float):
        return str(value)
    return f"{value:,.0f}" if abs(value) >= 1000 else f"{value:.4g}"


_TEMPLATES = jinja2.Environment(
    loader=jinja2.FileSystemLoader(Path(__file__).parent / "templates"),
    autoescape=True,
    undefined=jinja2.StrictUndefined,
    trim_blocks=True,
    lstrip_blocks=True,
)
_TEMPLATES.globals |= {"link": link, "DAGSTER": DAGSTER}
_TEMPLATES.filters["readable"] = _readable
