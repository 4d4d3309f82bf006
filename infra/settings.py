"""Where a project lives, from arguments and the environment.

`NEXTSCALE_HOME` is the folder or `s3://` prefix under which everything is published; `NEXTSCALE_RECIPE` is
the recipe whose graph Dagster shows. Dagster's own records (runs, events) go to `<home>/dagster`, or to this
user's state folder if the home is on S3. If `NEXTSCALE_DAGSTER` names a folder, its `dagster.yaml` applies to
every home instead, and each home has its own records below that folder. `DAGSTER_HOME`, which other projects
use, is ignored; we set it for the Dagster processes that we start.
"""

from __future__ import annotations

import hashlib
import importlib
import os
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import yaml

from nextscale.infra.errors import UserError
from nextscale.infra.storage import absolute, is_remote, publish_bytes, publish_if_changed

HOME_VARIABLE = "NEXTSCALE_HOME"
RECIPE_VARIABLE = "NEXTSCALE_RECIPE"
DAGSTER_VARIABLE = "DAGSTER_HOME"
SHARED_VARIABLE = "NEXTSCALE_DAGSTER"
DEFAULT_HOME = ".nextscale"

_OLD_STORAGES = frozenset({"run_storage", "event_log_storage", "schedule_storage"})
"""Other keys under which a dagster.yaml can configure a database."""

_DAGSTER_YAML = """\
# Written once; edit it as you like. Events and runs are stored in SQLite next to this file.
telemetry:
  enabled: false
nux:
  enabled: false
concurrency:
  pools:
    # Runs in the same pool ("cores", "gpu") run one after another; a pool's limit can be raised in the UI.
    default_limit: 1
    granularity: run
  runs:
    tag_concurrency_limits:
      # Only one run at a time for each value of this tag.
      - key: nextscale/alone
        value:
          applyLimitPerUniqueValue: true
        limit: 1
run_monitoring:
  enabled: true
  # For pools that count single steps (granularity: op): how soon the slots of a killed run are freed.
  free_slots_after_run_end_seconds: 60
"""


def resolve_home(home: str | None = None) -> str:
    """The project's home: the argument, else the environment, else `.nextscale`; always absolute.

    Raises:
        UserError: the home is relative and the current folder was removed, or it is in a store other than S3.
    """
    chosen = home or os.environ.get(HOME_VARIABLE) or DEFAULT_HOME
    if is_remote(chosen) and not chosen.startswith("s3://"):
        scheme = chosen.partition("://")[0]
        raise UserError(
            f"storage {scheme!r} is not supported for a home", chosen, "Use a folder or s3://bucket/key"
        )
    if is_remote(chosen):
        return chosen.rstrip("/")
    try:
        return absolute(chosen)
    except FileNotFoundError as error:
        fix = "Change to another folder, or give an absolute path: --home /..."
        raise UserError("the current folder was removed", chosen, fix) from error


def dagster_home(home: str) -> str:
    """The local folder for Dagster's records of a resolved home."""
    if shared := _shared_folder():
        return str(shared / _short_name(home))
    # Dagster addresses its databases by URL, where the path ends at a question mark and %20 is a space.
    if not is_remote(home) and "?" not in home and unquote(home) == home:
        return str(Path(home) / "dagster")
    state = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state")
    return str(state / "nextscale" / _short_name(home))


def prepare_dagster_home(home: str) -> str:
    """Create the folder for Dagster's records; return it, for `DagsterInstance.from_config` or DAGSTER_HOME.

    Raises:
        UserError: the folder cannot be written, or its database cannot be used.
    """
    folder = Path(dagster_home(home))
    config = folder / "dagster.yaml"
    try:
        folder.mkdir(parents=True, exist_ok=True)
        chosen = (_shared_folder() or folder) / "dagster.yaml"
        # Published atomically, because Dagster processes may read the file at the same time.
        if not chosen.exists():
            publish_bytes(str(chosen), _DAGSTER_YAML.encode())
        if chosen != config:
            publish_if_changed(str(config), chosen.read_bytes())
    except OSError as error:
        fix = "Choose another --home, or free space"
        raise UserError(f"cannot be written ({error.strerror})", str(folder), fix) from error
    _use_own_schema(config, f"nextscale_{_short_name(home)}")
    return str(folder)


def default_history(home: str) -> Path | None:
    """The folder of a home's SQLite files, unless its `dagster.yaml` is missing or may put them elsewhere."""
    folder = Path(dagster_home(home))
    try:
        keys = set(yaml.safe_load(((_shared_folder() or folder) / "dagster.yaml").read_bytes()) or ())
    except (OSError, TypeError, yaml.YAMLError):
        return None
    is_plain = keys.isdisjoint({"storage", "instance_class", "custom_instance_class_data", *_OLD_STORAGES})
    return folder / "history" if is_plain else None


def has_custom_history(home: str) -> bool:
    """Return whether a home has a `dagster.yaml` that may replace the SQLite files, as PostgreSQL does."""
    config = (_shared_folder() or Path(dagster_home(home))) / "dagster.yaml"
    return os.path.exists(config) and default_history(home) is None


def _shared_folder() -> Path | None:
    chosen = os.environ.get(SHARED_VARIABLE)
    return Path(absolute(chosen)) if chosen else None


def _short_name(home: str) -> str:
    return hashlib.sha256(home.encode()).hexdigest()[:16]


def _use_own_schema(config: Path, schema: str) -> None:
    """Give each home its own tables in a Postgres database, because all homes use the same asset names.

    PGOPTIONS points every connection of this process, and of those it starts, to these tables.
    """
    settings = yaml.safe_load(config.read_text()) or {}
    storage = settings.get("storage") or {}
    if "postgres" not in storage:
        if _shared_folder() and (storage or not _OLD_STORAGES.isdisjoint(settings)):
            fix = "Remove it to keep SQLite files here, or use `storage: postgres:`"
            raise UserError("this Dagster storage cannot keep several homes separate", str(config), fix)
        return
    import sqlalchemy as sql

    try:
        postgres: Any = importlib.import_module("dagster_postgres.utils")
        url = postgres.pg_url_from_config(_with_variables(storage["postgres"]))
        with postgres.create_engine(url, poolclass=sql.NullPool).begin() as connection:
            # Two processes that create a schema at the same time would both find it missing.
            connection.execute(sql.text("SELECT pg_advisory_xact_lock(1)"))
            connection.execute(sql.schema.CreateSchema(schema, if_not_exists=True))
    except ImportError as error:
        if error.name == "psycopg":  # which SQLAlchemy takes a plain `postgresql` to mean
            raise UserError("names no driver", str(config), "Use the scheme postgresql+psycopg2") from error
        fix = "Install it: pip install 'nextscale[postgres]'"
        raise UserError("needs the extra `postgres`", str(config), fix) from error
    except sql.exc.SQLAlchemyError as error:
        problem = str(getattr(error, "orig", error)).strip()
        raise UserError(f"the database cannot be used: {problem}", str(config)) from error
    os.environ["PGOPTIONS"] = f"-c search_path={schema}"


def _with_variables(value: Any) -> Any:
    """A part of dagster.yaml with each `{env: NAME}` replaced by that environment variable."""
    if not isinstance(value, dict):
        return value
    if value.keys() == {"env"}:
        return os.environ.get(value["env"], "")
    return {key: _with_variables(one) for key, one in value.items()}
