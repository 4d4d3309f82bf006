"""Draw the previews of a finished output when someone first opens them.

Drawing takes longer than curating a hundred photos, and nobody looks at the previews of most drops.
"""

from __future__ import annotations

import logging
import threading
from contextlib import nullcontext
from pkgutil import resolve_name

from nextscale.assets.home.forgotten import read_forgotten
from nextscale.assets.home.history.origins import find_origin
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import parse_id
from nextscale.infra.outputs.manifest import Output

_DRAWING = threading.Lock()
"""A page asks for several images at once, and must not see half of an output's previews."""


def open_previews(project: Project, asset: JobAsset, folder: str) -> dict[str, str]:
    """Return the URIs of a finished output's previews by name, and first draw them if its job has not.

    Forgotten records are not drawn. An output has no previews if its inputs have been removed, or if the home
    is read-only.
    """
    output = Output(folder)
    with _DRAWING if asset.previews else nullcontext():
        if (
            (stored := output.pictures())
            or not asset.previews
            or not (origin := find_origin(project, folder))
        ):
            return stored
        inputs = {
            key: [storage.join(project.home, one) for one in some] for key, some in origin.inputs.items()
        }
        draw, forgotten = resolve_name(f"nextscale.jobs.{asset.previews}"), read_forgotten(project.home)
        try:
            for name, image in list(draw(folder, inputs, {*map(parse_id, forgotten)})):
                output.picture(name, image)
        except (UserError, OSError, KeyError) as error:  # A purge removes thumbnails, but keeps their rows.
            logging.getLogger(__name__).warning("%s: the previews cannot be rendered: %s", folder, error)
        return output.pictures()
