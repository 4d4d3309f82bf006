"""`nextscale.Project`: a recipe and its home, to run and to read from. Importing this loads no Dagster."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.settings import resolve_home
from nextscale.pipelines.workspace.drafting import shipped_recipes
from nextscale.pipelines.workspace.fit import FITTED, fitted
from nextscale.pipelines.workspace.home import Workspace, was_begun

if TYPE_CHECKING:
    import dagster as dg
    import pyarrow as pa
    from webdataset import FluidWrapper

    from nextscale.assets.planner.plan import StageStatus
    from nextscale.jobs.train.dataset import PackDataset
    from nextscale.model.transformer.config import TransformerConfig
    from nextscale.pipelines.api.build import RunResult

Selection = str | Sequence[str]
"""Keys (`t2i/captioned`), patterns (`packs/*`) or groups (`group:curation_t2i`); `key+` adds all after it."""


class Project:
    """A recipe and the home that stores its results. Creating one writes nothing.

    Every call reads the recipe again, so edits to its file apply at once. All raise `UserError` for what a
    caller can fix.

    Args:
        recipe: a YAML file, or the name of a shipped recipe. Default: the one that the home ran last.
        home: a folder or `s3://bucket/prefix`. Default: `$NEXTSCALE_HOME`, else `./.nextscale`.
        overrides: settings by their dotted keys, `{"stages.sft.steps": 20}`; or a list as for `--set`.
        fit: for the recipes `folder` and `photos`, as `--fit`: a size in pixels, `auto` or `off`.
    """

    def __init__(
        self,
        recipe: str | os.PathLike[str] | None = None,
        home: str | os.PathLike[str] | None = None,
        overrides: Mapping[str, Any] | Sequence[str] | None = None,
        *,
        fit: int | str | None = None,
    ) -> None:
        self.home = resolve_home(None if home is None else os.fspath(home))
        """The home (output directory), as an absolute path or a URI."""
        self._named = None if recipe is None else os.fspath(recipe)
        self._found = self._named and _anchored(self._named)
        self._overrides = _as_lines(overrides or ())
        self._fit = None if fit is None else str(fit)
        if self._recipe not in (None, *FITTED):  # whose overrides may depend on a fit, which takes time
            fitted(self.home, self._recipe, self._overrides)

    def __repr__(self) -> str:
        return f"nextscale.Project({self._recipe!r}, home={self.home!r})"

    def run(self, select: Selection | None = None, *, rebuild: Selection | None = None) -> RunResult:
        """Materialise the selected assets and their dependencies, unless cached; progress goes to stderr.

        After an interrupt or an error, the same call resumes. A local Ray starts when it is first needed,
        and stays for later runs. The home remembers the recipe.

        Args:
            select: keys (`t2i/captioned`), patterns (`packs/*`) or groups (`group:curation_t2i`); `key+`
                adds everything downstream. Default: all assets.
            rebuild: assets to recompute if older code made them.
        """
        from nextscale.pipelines.api.host_process import as_guest

        with as_guest():
            result = self.build(select, rebuild=rebuild)
        result.require_whole()
        return result

    def build(self, select: Selection | None = None, *, rebuild: Selection | None = None) -> RunResult:
        """`run` for a program that owns its process, as the command line does.

        It neither protects the process's state nor stops Ray after an interrupt, and leaves lost records to
        the result's `require_whole`.
        """
        from nextscale.pipelines.api.views import make_view

        with make_view() as view:
            view.show_phase("preparing the run")
            from nextscale.pipelines.api.build import build  # Importing Dagster takes seconds.

            workspace = fitted(self.home, self._recipe, self._overrides, self._fit, downloads=select is None)
        return build(_with_selected(workspace, _joined(select)), _joined(select), _joined(rebuild))

    def status(self) -> list[StageStatus]:
        """The state of every output, upstream first.

        A state is `fresh`, `outdated`, `stale`, `missing`, `failed` or `running`.
        """
        from nextscale.assets.home.running_jobs import find_running_jobs
        from nextscale.pipelines.workspace.running import mark_running
        from nextscale.pipelines.workspace.source_changes import statuses_now

        return mark_running(statuses_now(self._workspace())[0], find_running_jobs(self.home))

    def compare(self, *models: str) -> dict[str, Any]:
        """The results of some models, or of the recipe's variants, as `nextscale compare --json`."""
        from nextscale.pipelines.workspace.comparison import compare

        return compare(self._workspace(), models).as_json()

    def folders(self, key: str) -> list[str]:
        """The finished output of an asset: a folder or URI for each partition."""
        return _finished(self._workspace(), key)

    def catalogue(self, key: str, columns: Sequence[str] | None = None) -> pa.Table:
        """A table with a row for each input record of an asset: its `status`, `reason` and measures."""
        import pyarrow as pa

        from nextscale.infra.manifest import read_manifest, read_table

        files = [
            storage.join(folder, path)
            for folder in self.folders(key)
            for path in _catalogues_among(read_manifest(folder).paths(".parquet"))
        ]
        if not files:
            raise UserError(
                "this asset has no catalogue", key, "Use a curation stage that has one, such as t2i/filtered"
            )
        wanted = None if columns is None else [columns] if isinstance(columns, str) else list(columns)
        table = pa.concat_tables([read_table(file, wanted) for file in files], promote_options="permissive")
        if missing := [name for name in wanted or () if name not in table.column_names]:
            known = ", ".join(read_table(files[0]).column_names)
            raise UserError(f"no column {missing[0]!r}", key, f"Columns: {known}")
        return table

    def packs(
        self,
        stage: str,
        *,
        held_out: bool = False,
        caption_dropout: float = 0.0,
        config: TransformerConfig | None = None,
    ) -> PackDataset:
        """The packed sequences of a training stage, as a PyTorch dataset for your own `DataLoader`.

        Args:
            held_out: the validation split instead of the training split.
            caption_dropout: the probability of dropping a caption, for classifier-free guidance.
            config: the configuration of the transformer that reads them. Default: the recipe's `model`.
        """
        from nextscale.jobs.fingerprints.pins import pinned
        from nextscale.jobs.models.load import load_text, tokenizer_config, transformer_config
        from nextscale.jobs.train.dataset import PackDataset

        workspace, name = self._workspace(), stage.removeprefix("packs/")
        folders, recipe = _finished(workspace, f"packs/{name}"), pinned(self.home, workspace.recipe)
        if config is None:
            (tokenizer,) = _finished(workspace, "tokenizer/joint")
            text = load_text(recipe.model.text_tokenizer)
            config = transformer_config(recipe.model, text, tokenizer_config(tokenizer))
        reweight = recipe.stages[name].scale_reweight
        return PackDataset(folders, config, held_out, caption_dropout, reweight, recipe.training_seed)

    def webdataset(self, key: str = "t2i/captioned", *, seed: int | None = None) -> FluidWrapper:
        """The documents of a curated asset as a `webdataset` pipeline, without forgotten ones.

        A sample has the document as `json`, and each image under its number and format, such as `0.jpg`.

        Args:
            key: an asset that has documents, such as `t2i/captioned` or `edit/mixed`.
            seed: shuffles the tars; give all ranks the same, such as the epoch. Default: in order.
        """
        from nextscale.assets.graph import job_assets
        from nextscale.pipelines.datasets.pipeline import pipeline_of

        workspace = self._workspace()
        if key not in (keys := [asset.key for asset in job_assets(workspace.recipe) if asset.tokens]):
            raise UserError("this asset has no documents", key, f"Use one of {', '.join(keys)}")
        return pipeline_of(_finished(workspace, key), workspace.project().recipe.forgotten, seed)

    def definitions(
        self, key_prefix: str | Sequence[str] = (), *, pools: Mapping[str, str] | None = None
    ) -> dg.Definitions:
        """The recipe's assets, checks, jobs, sensors and schedules, to merge into your own Dagster project.

        Loading them leaves the home, and your executor, resources and jobs alone; see docs/scheduling.md.

        Args:
            key_prefix: comes before every asset key (`cats/t2i/filtered`), and before the name of every job,
                group, sensor, schedule, pool and set of partitions (`cats_curate_t2i`).
            pools: other names for the concurrency pools `cores` and `gpu`, to share them with other work.
        """
        from nextscale.pipelines.api.definitions import definitions

        return definitions(
            lambda: fitted(self.home, self._recipe, self._overrides, self._fit), key_prefix, pools
        )

    @property
    def _recipe(self) -> str | None:
        """As the user wrote it, for errors, unless that means another file in the current folder."""
        return self._named if self._named and _anchored(self._named) == self._found else self._found

    def _workspace(self) -> Workspace:
        """The recipe with the home's own fit."""
        if not was_begun(self.home):
            raise UserError("nothing has been run in this home yet", self.home, "Call `run` first")
        return fitted(self.home, self._recipe, self._overrides)


def _anchored(recipe: str) -> str:
    """A recipe's file by a path that stays right if the current folder changes."""
    path = storage.absolute(recipe)
    return path if recipe not in shipped_recipes() and os.path.isfile(path) else recipe


def _joined(selection: Selection | None) -> str | None:
    return selection if selection is None or isinstance(selection, str) else ",".join(selection)


def _as_lines(overrides: Mapping[str, Any] | Sequence[str]) -> list[str]:
    """Overrides as `--set` takes them. JSON is YAML, and keeps a string such as `no` or `007` a string."""
    if not isinstance(overrides, Mapping):
        return [overrides] if isinstance(overrides, str) else list(overrides)
    return [
        f"{key}={json.dumps(value, ensure_ascii=False, default=_plain)}" for key, value in overrides.items()
    ]


def _plain(value: Any) -> Any:
    """Paths, and numbers of numpy or torch."""
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if not hasattr(value, "tolist"):
        fix = 'Use numbers, strings, paths, lists and dicts; name code by its target, "mine.py:name"'
        raise UserError(f"a recipe cannot hold a {type(value).__name__}", "overrides", fix)
    return value.tolist()


def _with_selected(workspace: Workspace, select: str | None) -> Workspace:
    """A fit leaves `tokenizer/semantic` unneeded, and so out of the graph; selecting it brings it back."""
    if not (workspace.fit and "tokenizer/semantic" in (select or "")):
        return workspace
    tokenizer = workspace.recipe.tokenizer.model_copy(update={"keep_semantic": True})
    return replace(workspace, recipe=workspace.recipe.model_copy(update={"tokenizer": tokenizer}))


def _finished(workspace: Workspace, key: str) -> list[str]:
    """The folders of all partitions of an asset.

    Raises:
        UserError: there is no such asset, or a partition is not finished for this recipe.
    """
    from nextscale.assets.graph import job_assets
    from nextscale.assets.home.locate import Locator
    from nextscale.assets.partitions import partition_keys
    from nextscale.assets.selection import select

    asset, *others = select(job_assets(workspace.recipe), key or ",", "asset")
    if others:
        raise UserError("names several assets", key, f"Choose one, such as {asset.key}")
    drops = workspace.drops()
    locator = Locator(workspace.project(), drops)
    partitions = partition_keys(asset.partitioning, asset.levels, drops[asset.family])
    places = [locator.find(asset.key, partition) for partition in partitions]
    folders = [place.folder for place in places if place and place.manifest]
    if not folders or len(folders) < len(places):
        raise UserError("not finished for this recipe", asset.key, f"Build it with run({asset.key!r})")
    return folders


def _catalogues_among(paths: Sequence[str]) -> list[str]:
    """An output has one catalogue, or one for each unit of work."""
    from nextscale.infra.catalogue import CATALOGUE

    return [CATALOGUE] if CATALOGUE in paths else [path for path in paths if "catalogue" in path]
