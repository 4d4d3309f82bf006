"""Locate a project's home and its Dagster storage, from arguments and environment variables.

- `NEXTSCALE_HOME` is the home: the folder or `s3://` prefix under which all outputs are written.
- `NEXTSCALE_RECIPE` is the recipe whose graph Dagster shows.
- `NEXTSCALE_DAGSTER` may name a folder whose `dagster.yaml` applies to every home. Each home then keeps its
  Dagster storage (runs and events) below that folder. Otherwise the storage is in `<home>/dagster`, or in the
  user's state folder if the home is on S3.
- `DAGSTER_HOME` is ignored, because other projects use it. We set it for the Dagster processes that we start.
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
from nextscale.infra.files.storage import absolute, is_remote, publish_bytes, publish_if_changed

HOME_VARIABLE = "NEXTSCALE_HOME"
RECIPE_VARIABLE = "NEXTSCALE_RECIPE"
DAGSTER_VARIABLE = "DAGSTER_HOME"
SHARED_VARIABLE = "NEXTSCALE_DAGSTER"
DEFAULT_HOME = ".nextscale"

_OLD_STORAGES = frozenset({"run_storage", "event_log_storage", "schedule_storage"})
"""The older keys with which a `dagster.yaml` can configure a database, instead of `storage`."""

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
    """Return the absolute location of the project's home: `home`, else NEXTSCALE_HOME, else `.nextscale`.

    Raises:
        UserError: the home is in an object store other than S3, or it is relative and the current folder was
            removed.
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
    """Return the local folder in which Dagster stores the runs and events of a home (an absolute URI)."""
    if shared := _shared_folder():
        return str(shared / _short_name(home))
    # Dagster opens its databases by URL, where a question mark ends the path and %20 means a space.
    if not is_remote(home) and "?" not in home and unquote(home) == home:
        return str(Path(home) / "dagster")
    state = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state")
    return str(state / "nextscale" / _short_name(home))


def prepare_dagster_home(home: str) -> str:
    """Create a home's Dagster folder with its `dagster.yaml`, and return the path to use as DAGSTER_HOME.

    The path also suits `DagsterInstance.from_config`. With Postgres, this also creates and selects the home's
    own schema.

    Raises:
        UserError: the folder cannot be written, or its database cannot be used.
    """
    folder = Path(dagster_home(home))
    config = folder / "dagster.yaml"
    try:
        folder.mkdir(parents=True, exist_ok=True)
        chosen = (_shared_folder() or folder) / "dagster.yaml"
        # Write the file atomically, because Dagster processes may read it at the same time.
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
    """Return the folder with the SQLite files of a home's Dagster run history.

    Returns None if the home's `dagster.yaml` is missing or unreadable, or configures its own storage.
    """
    folder = Path(dagster_home(home))
    try:
        keys = set(yaml.safe_load(((_shared_folder() or folder) / "dagster.yaml").read_bytes()) or ())
    except OSError, TypeError, yaml.YAMLError:
        return None
    is_plain = keys.isdisjoint({"storage", "instance_class", "custom_instance_class_data", *_OLD_STORAGES})
    return folder / "history" if is_plain else None


def has_custom_history(home: str) -> bool:
    """Return whether a home's `dagster.yaml` may store the run history elsewhere than in SQLite files.

    An example is a configuration for PostgreSQL.
    """
    config = (_shared_folder() or Path(dagster_home(home))) / "dagster.yaml"
    return os.path.exists(config) and default_history(home) is None


def _shared_folder() -> Path | None:
    chosen = os.environ.get(SHARED_VARIABLE)
    return Path(absolute(chosen)) if chosen else None


def _short_name(home: str) -> str:
    return hashlib.sha256(home.encode()).hexdigest()[:16]


def _use_own_schema(config: Path, schema: str) -> None:
    """Create and select a Postgres schema for one home, if the Dagster config uses Postgres.

    Homes need separate tables, because they all use the same asset names. PGOPTIONS points every connection
    of this process and its children to the schema.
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
            # Take a lock, or two processes could both find the schema missing and both create it.
            connection.execute(sql.text("SELECT pg_advisory_xact_lock(1)"))
            connection.execute(sql.schema.CreateSchema(schema, if_not_exists=True))
    except ImportError as error:
        if error.name == "psycopg":  # SQLAlchemy picks this driver for a plain `postgresql` scheme.
            raise UserError(
                "the database scheme names no driver", str(config), "Use the scheme postgresql+psycopg2"
            ) from error
        fix = "Install it: pip install 'nextscale[postgres]'"
        raise UserError("needs the extra `postgres`", str(config), fix) from error
    except sql.exc.SQLAlchemyError as error:
        problem = str(getattr(error, "orig", error)).strip()
        raise UserError(f"the database cannot be used: {problem}", str(config)) from error
    os.environ["PGOPTIONS"] = f"-c search_path={schema}"


def _with_variables(value: Any) -> Any:
    """Return a part of `dagster.yaml` with each `{env: NAME}` replaced by that environment variable."""
    if not isinstance(value, dict):
        return value
    if value.keys() == {"env"}:
        return os.environ.get(value["env"], "")
    return {key: _with_variables(one) for key, one in value.items()}
