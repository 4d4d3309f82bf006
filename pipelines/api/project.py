"""Implement `nextscale.Project`, which runs a recipe in a home and reads the results.

Importing this module does not import Dagster.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, replace
from functools import partial, wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any, Concatenate, Literal, get_args

from nextscale.infra.config.settings import resolve_home
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import explain_full_disk
from nextscale.pipelines.workspace.home import Workspace, was_begun
from nextscale.pipelines.workspace.recipes.drafting import shipped_recipes, start_draft
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit

if TYPE_CHECKING:
    import dagster as dg
    import pyarrow as pa
    from webdataset import FluidWrapper

    from nextscale.assets.planner.plan import StageStatus
    from nextscale.jobs.train.dataset import PackDataset
    from nextscale.model.transformer.config import TransformerConfig
    from nextscale.pipelines.api.build import RunResult


Selection = str | Sequence[str]
"""A selection of assets by key (`t2i/captioned`), pattern (`packs/*`) or group (`group:curation_t2i`).

`key+` adds everything downstream of the key.
"""


def _explain_full_disk[**P, R](
    method: Callable[Concatenate[Project, P], R],
) -> Callable[Concatenate[Project, P], R]:
    """Make a method that writes raise a `UserError` for a full disk, whichever library has noticed it."""

    @wraps(method)
    def explained(project: Project, /, *arguments: P.args, **keywords: P.kwargs) -> R:
        with explain_full_disk(project.home):
            return method(project, *arguments, **keywords)

    return explained


class Project:
    """A pipeline to run and read from: a recipe (config file) and the home that stores its results.

    Creating a project writes nothing. Every call reads the recipe again, so edits to its file apply at once.
    All methods raise `UserError` for problems that the caller can fix.

    Args:
        recipe: a YAML file, or the name of a shipped recipe. Default: the recipe that the home ran last.
        home: a folder or `s3://bucket/prefix`. Default: `$NEXTSCALE_HOME`, else `./.nextscale`.
        overrides: settings by their dotted keys, as in `{"stages.sft.steps": 20}`, or a list of `key=value`
            strings as for `--set`.
        fit: the image size of a recipe with a fit, as for `--fit`: a size in pixels, `auto` or `off`.
        unset: the dotted keys whose earlier overrides in this home are taken back, as for `--unset`.
    """

    def __init__(
        self,
        recipe: str | os.PathLike[str] | None = None,
        home: str | os.PathLike[str] | None = None,
        overrides: Mapping[str, Any] | Sequence[str] | None = None,
        *,
        fit: int | str | None = None,
        unset: Sequence[str] = (),
    ) -> None:
        self.home = resolve_home(None if home is None else os.fspath(home))
        """The home (output directory), as an absolute path or a URI."""
        self._named = None if recipe is None else os.fspath(recipe)
        self._found = self._named and _make_absolute(self._named)
        self._overrides = _format_overrides(overrides or ())
        self._fit = None if fit is None else str(fit)
        self._unset = [unset] if isinstance(unset, str) else list(unset)
        # Validate the recipe now, unless its overrides may depend on an image size, which takes time to
        # choose. No cluster is asked yet, so `min_workers` cannot be compared with the fit's workers.
        if self._recipe and not start_draft(self.home, self._recipe, self._overrides).fit_section.pixels:
            checked = [one for one in self._overrides if not one.partition("=")[0].endswith(".min_workers")]
            draft_with_fit(self.home, self._recipe, checked, has_gpu=False, is_preview=True)

    def __repr__(self) -> str:
        return f"nextscale.Project({self._recipe!r}, home={self.home!r})"

    @_explain_full_disk
    def run(
        self,
        select: Selection | None = None,
        *,
        rebuild: Selection | None = None,
        name: str | None = None,
        note: str | None = None,
        experiment: bool = False,
        adopt: bool = False,
        limit: int | None = None,
    ) -> RunResult:
        """Materialise the selected assets and their dependencies, unless cached; progress goes to stderr.

        After an interrupt or an error, the same call resumes. A local Ray starts when it is first needed,
        and stays for later runs. The home remembers the recipe.

        Args:
            select: keys (`t2i/captioned`), patterns (`packs/*`) or groups (`group:curation_t2i`); `key+`
                adds everything downstream. Default: all assets.
            rebuild: assets to recompute if older code made them, or if they are frozen on earlier data.
            name: a name for the last selected training, which works wherever a model is named.
            note: a note on that training.
            experiment: whether to leave the home's recipe and its current model as they are.
            adopt: whether to run as an experiment, and to store the recipe in the home if it succeeds.
            limit: run a trial with the first so many records of each source, and a few steps of each
                training. It is written to the subfolder `trial`, and changes nothing else in the home.
        """
        from nextscale.pipelines.api.host_process import protect_host_process

        with protect_host_process():
            result = self.build(
                select, rebuild=rebuild, name=name, note=note, experiment=experiment, adopt=adopt, limit=limit
            )
        result.require_whole()
        return result

    @_explain_full_disk
    def build(
        self,
        select: Selection | None = None,
        *,
        rebuild: Selection | None = None,
        name: str | None = None,
        note: str | None = None,
        experiment: bool = False,
        adopt: bool = False,
        limit: int | None = None,
    ) -> RunResult:
        """Materialise assets like `run`, in a program that owns its process, such as the command line.

        Unlike `run`, this neither restores the process's state nor stops Ray after an interrupt. It does not
        raise an error for lost records either: call `require_whole` on the result for that.
        """
        from nextscale.pipelines.api.views import make_view

        with make_view() as view:
            view.show_phase("preparing the run")
            from nextscale.pipelines.api.build import run_request  # Importing Dagster takes seconds.
            from nextscale.pipelines.workspace.run_request import RunRequest, choose_adoption

            workspace = draft_with_fit(
                self.home,
                self._recipe,
                self._overrides,
                asked=self._fit,
                unset=self._unset,
                explains=True,
                follows_file=True,
            )
        if limit is not None:
            from nextscale.pipelines.api.limited_run import prepare_trial

            if experiment or adopt:
                raise UserError(
                    "a trial never changes the home's recipe", "--limit", "Leave out the other option"
                )
            workspace = prepare_trial(workspace, limit)
        request = RunRequest(
            select=_join_selection(select),
            rebuild=_join_selection(rebuild),
            name=name or "",
            note=note or "",
            adopts=choose_adoption(experiment, adopt),
        )
        return run_request(_keep_semantic_if_selected(workspace, request.select), request)

    def status(self) -> list[StageStatus]:
        """Return the status of every output of the recipe, upstream first.

        Each status has a `state`: `fresh`, `outdated`, `stale`, `missing`, `failed` or `running`.
        """
        from nextscale.assets.home.running_jobs import find_running_jobs
        from nextscale.pipelines.workspace.running import mark_running
        from nextscale.pipelines.workspace.source_changes import read_current_statuses

        return mark_running(read_current_statuses(self._workspace())[0], find_running_jobs(self.home))

    def datasets(self) -> dict[str, dict[str, Any]]:
        """Return the dataset of each family with curated records, as `nextscale status --json` lists them.

        Each has the keys of its final `assets`, and whether it `is_built`. Its `total` is the sum of `kept`,
        `rejected`, `errored` and `pending`, over all stages. `restored` counts the records that only a
        correction has kept.
        """
        from dataclasses import asdict

        from nextscale.pipelines.workspace.data.dataset import count_datasets

        workspace = self._workspace()
        found = count_datasets(workspace.project(), workspace.statuses())
        return {family: asdict(one) for family, one in found.items()}

    def recipe(self, key: str | None = None) -> list[dict[str, Any]]:
        """Return the recipe's values that differ from the defaults, as `nextscale recipe --json` lists them.

        Each has a `key`, its `value`, its `origin` such as `photos.yaml:46`, and its `layer`: `default`,
        `file`, `base model`, `fit`, `user` or `derived`.

        Args:
            key: a dotted key or section. If it is given, all of its values are returned, also the defaults.
        """
        from nextscale.pipelines.workspace.recipes.recipe_report import explain_recipe

        report = explain_recipe(self.home, self._recipe, self._overrides, self._fit, self._unset, key)
        return [asdict(one) for one in report.values]

    @_explain_full_disk
    def save_recipe(self, path: str | os.PathLike[str]) -> None:
        """Write a short recipe that builds the same outputs in a new home, as `nextscale recipe -o` does."""
        from nextscale.pipelines.workspace.recipes.recipe_report import write_short_recipe

        workspace = draft_with_fit(
            self.home,
            self._recipe,
            self._overrides,
            self._fit,
            unset=self._unset,
            is_preview=True,
            follows_file=True,
        )
        write_short_recipe(workspace, Path(path))

    def current_model(self) -> str | None:
        """Return the name of the model that is used if none is named, or None if none has finished."""
        from nextscale.pipelines.workspace.models.current import find_current_model
        from nextscale.pipelines.workspace.models.resolve import stored_models

        model = find_current_model(stored_models(self._workspace()))
        return model.title if model else None

    @_explain_full_disk
    def adopt(self, model: str, *, keep_settings: bool = False, dry_run: bool = False) -> dict[str, Any]:
        """Make a model current and its recipe the home's, and return the changed values by key.

        Args:
            model: the model, as `nextscale models` names it.
            keep_settings: whether to only make the model current, and leave the recipe as it is.
            dry_run: whether to only return the changes.
        """
        from nextscale.pipelines.api.adoption import adopt_model
        from nextscale.pipelines.api.host_process import protect_host_process
        from nextscale.pipelines.workspace.models.resolve import find_stored

        with protect_host_process():
            return adopt_model(find_stored(model, self.home, None, finished=False), keep_settings, dry_run)

    def compare(self, *models: str) -> dict[str, Any]:
        """Compare the named models, or else the recipe's variants, as `nextscale compare --json` does."""
        from nextscale.pipelines.workspace.models.comparison import compare

        return compare(self._workspace(), models).as_json()

    @_explain_full_disk
    def label(
        self, model: str, *, name: str | None = None, note: str | None = None, pinned: bool | None = None
    ) -> dict[str, Any]:
        """Change a model's name, note or pin, as `nextscale label` does, and return all three as a dict.

        Args:
            model: the model, as `nextscale models` names it.
            name: a name that works wherever a model is named. An empty string removes it.
            note: free text. An empty string removes it.
            pinned: whether `nextscale clean` must keep the model and its checkpoints.
        """
        from nextscale.pipelines.workspace.models.resolve import find_stored

        return find_stored(model, self.home, None, finished=False).relabel(name, note, pinned).model_dump()

    @_explain_full_disk
    def correct(
        self,
        table: str | os.PathLike[str] | Iterable[Mapping[str, Any]],
        family: str = "t2i",
        *,
        apply: bool = True,
    ) -> int:
        """Reject records, keep them against a filter or change their texts, and return their number.

        If any row is invalid, nothing is corrected. The next `run` builds what the corrections affect.

        Args:
            table: a CSV, JSON or Parquet file, or its rows as dictionaries, as for `nextscale correct`.
            family: the family of the records.
            apply: whether to apply all pending corrections, including those from the web UI.
        """
        from nextscale.pipelines.workspace.data import correction_tables, correction_warnings, corrections

        workspace = self._workspace()
        rows = (
            correction_tables.read_correction_table(os.fspath(table))
            if isinstance(table, str | os.PathLike)
            else table
        )
        count = correction_tables.import_corrections(workspace, family, rows)
        if apply:
            corrections.apply_corrections(workspace)
        for line in correction_warnings.read_correction_warnings(workspace, [family], save=True):
            print(f"warning: {line}", file=sys.stderr)
        return count

    @_explain_full_disk
    def replace(
        self,
        old: str,
        new: str,
        family: str = "t2i",
        *,
        whole_words: bool = False,
        where: Mapping[str, Any] | None = None,
        dry_run: bool = False,
    ) -> list[dict[str, Any]]:
        """Replace a phrase in the records' texts, as one correction that waits for `apply_corrections`.

        Each returned change has the `record`, the number of its `segment`, and the `old` and `new` text.

        Args:
            whole_words: whether to leave the phrase alone inside a longer word.
            where: the gallery's filters that the records must match, such as `{"topic": "cats"}`.
            dry_run: whether to only return the changes.
        """
        from nextscale.pipelines.datasets.queries import replace_text
        from nextscale.pipelines.pages.data.record_texts import Replacement

        replacement = Replacement(old, new, whole_words)
        return replace_text(self._workspace(), family, replacement, where or {}, dry_run)

    @_explain_full_disk
    def undo(self, number: int | None = None) -> str:
        """Undo a correction, by default the latest, and return its description.

        An applied correction stays in effect until `apply_corrections`.

        Args:
            number: the correction's number, as `nextscale correct` lists it.
        """
        from nextscale.assets.home.corrections import undo_action

        return undo_action(self._workspace().home, number).title

    @_explain_full_disk
    def redo(self, number: int | None = None) -> str:
        """Redo a correction that was undone since corrections were last applied, and return its description.

        Args:
            number: the correction's number. By default, this reverses the last `undo()`.
        """
        from nextscale.assets.home.corrections import undo_action

        return undo_action(self._workspace().home, number, is_redo=True).title

    @_explain_full_disk
    def apply_corrections(self) -> None:
        """Apply all pending and undone corrections. The next `run` builds what they affect."""
        from nextscale.pipelines.workspace.data.corrections import apply_corrections

        apply_corrections(self._workspace())

    @_explain_full_disk
    def search(
        self,
        text: str,
        family: str = "t2i",
        *,
        n: int = 10,
        cutoff: float | Literal["auto"] | None = "auto",
        where: Mapping[str, Any] | None = None,
    ) -> list[tuple[str, float]]:
        """Find images by what they show, as `nextscale search` does, and return their names and similarities.

        Args:
            n: the largest number of images to return.
            cutoff: the lowest cosine similarity. `auto` is the gallery's cut-off, and None is no cut-off.
            where: the gallery's filters, such as `{"status": "kept"}`. They apply before the best are chosen.
        """
        from nextscale.pipelines.api.host_process import protect_host_process
        from nextscale.pipelines.datasets.queries import search_images

        with protect_host_process():
            return search_images(self._workspace(), family, text, n, cutoff, where or {})

    @_explain_full_disk
    def export_dataset(
        self,
        out: str | os.PathLike[str],
        family: str = "t2i",
        *,
        format: Literal["imagefolder", "webdataset", "parquet"] = "imagefolder",
        where: Mapping[str, Any] | None = None,
        records: Iterable[str] | None = None,
        images: Literal["crops", "originals"] = "crops",
    ) -> int:
        """Export curated documents, as `nextscale export-dataset` does, and return their number.

        Args:
            out: the folder to create.
            where: the gallery's filters that the records must match, such as `{"content": "a cat"}`.
            records: the names or sample ids of the records to export. Default: all.
            images: whether to export cropped images as the model trains on them, or whole from the source.
        """
        from nextscale.infra.families import EXPORTED
        from nextscale.infra.reporter import SilentReporter
        from nextscale.pipelines.cli.arguments.output_file import UNFINISHED, require_new_folder
        from nextscale.pipelines.datasets.choices import Choices, Format, Images
        from nextscale.pipelines.datasets.export import export

        for value, known in ((family, EXPORTED), (format, get_args(Format)), (images, get_args(Images))):
            if value not in known:
                raise UserError(f"cannot export {value!r}", fix=f"Use one of: {', '.join(known)}")
        require_new_folder(Path(out))
        listed = None if records is None else [records] if isinstance(records, str) else list(records)
        choices, warn = Choices(where or {}, listed, images), partial(print, "warning:", file=sys.stderr)
        staging = Path(out, UNFINISHED)
        exported = export(self._workspace(), staging, family, format, warn, SilentReporter(), choices)
        print(f"{out}: {exported.summary}", file=sys.stderr)
        return exported.licences.total()

    def folders(self, key: str) -> list[str]:
        """Return the folder or URI of each partition of a finished asset."""
        return _find_finished_folders(self._workspace(), key)

    def catalogue(self, key: str, columns: Sequence[str] | None = None) -> pa.Table:
        """Read an asset's catalogue: a table of each input record's `status`, `reason` and measures."""
        import pyarrow as pa

        from nextscale.infra.outputs.manifest import read_manifest, read_table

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
        """Return the packed sequences of a training stage, as a PyTorch dataset for your own `DataLoader`.

        Args:
            held_out: whether to return the validation split instead of the training split.
            caption_dropout: the probability of dropping a caption, for classifier-free guidance.
            config: the configuration of the transformer that reads the packs. Default: the recipe's `model`.
        """
        from nextscale.jobs.common.fingerprints.pins import apply_pins
        from nextscale.jobs.common.models.load import tokenizer_config, transformer_config
        from nextscale.jobs.train.dataset import PackDataset
        from nextscale.model.exports.text_loading import load_text

        workspace, name = self._workspace(), stage.removeprefix("packs/")
        folders, recipe = (
            _find_finished_folders(workspace, f"packs/{name}"),
            apply_pins(self.home, workspace.recipe),
        )
        if config is None:
            (tokenizer,) = _find_finished_folders(workspace, "tokenizer/joint")
            text = load_text(recipe.model.text_tokenizer)
            config = transformer_config(recipe.model, text, tokenizer_config(tokenizer))
        reweight = recipe.stages[name].scale_reweight
        return PackDataset(folders, config, held_out, caption_dropout, reweight, recipe.training_seed)

    def webdataset(
        self, key: str = "t2i/captioned", *, seed: int | None = None, held_out: bool = False
    ) -> FluidWrapper:
        """Return the documents of a curated asset as a `webdataset` pipeline, without forgotten documents.

        The home's corrections apply. A sample has the document under `json`, and each image under its number
        and format, such as `0.jpg`.

        Args:
            key: an asset that has documents, such as `t2i/captioned` or `edit/mixed`.
            seed: the seed for shuffling the tars. Give all ranks the same seed, such as the epoch. Default:
                no shuffling.
            held_out: whether to return the source's validation split instead of its training split.
        """
        from nextscale.assets.graph import job_assets
        from nextscale.assets.selection import select
        from nextscale.infra.families import SOURCE_SPECS
        from nextscale.infra.outputs.splits import TEST, VALIDATION
        from nextscale.jobs.curate.split_copies import find_split_copies
        from nextscale.pipelines.datasets.pipeline import pipeline_of
        from nextscale.pipelines.workspace.data.dataset import find_final_key

        workspace = self._workspace()
        assets = [asset for asset in job_assets(workspace.recipe) if asset.tokens]
        if key not in (keys := [asset.key for asset in assets]):
            raise UserError("this asset has no documents", key, f"Use one of {', '.join(keys)}")
        key = find_final_key(assets, key)
        folders, stages = (
            _find_finished_folders(workspace, key),
            {one.measuring_stage for one in SOURCE_SPECS.values()},
        )
        upstream = (one.key for one in select(job_assets(workspace.recipe), f"+{key}") if one.key in stages)
        own = (one for one in upstream if one.partition("/")[0] == key.partition("/")[0])
        measured = [folder for one in own for folder in _find_finished_folders(workspace, one)]
        copies = find_split_copies(measured, VALIDATION, TEST)
        return pipeline_of(folders, workspace.project().recipe.forgotten, seed, held_out, copies)

    def definitions(
        self, key_prefix: str | Sequence[str] = (), *, pools: Mapping[str, str] | None = None
    ) -> dg.Definitions:
        """Return the recipe's assets, checks, jobs, sensors and schedules, for your own Dagster project.

        Loading them changes neither the home nor your executor, resources and jobs; see
        docs/reference/scheduling.md.

        Args:
            key_prefix: a prefix for every asset key (`cats/t2i/filtered`), and for the name of every job,
                group, sensor, schedule, pool and set of partitions (`cats_curate_t2i`).
            pools: new names for the concurrency pools `cores` and `gpu`, to share them with other work.
        """
        from nextscale.pipelines.api.definitions import definitions

        return definitions(
            lambda: draft_with_fit(self.home, self._recipe, self._overrides, self._fit, unset=self._unset),
            key_prefix,
            pools,
        )

    @property
    def _recipe(self) -> str | None:
        """The recipe's name or path as the user wrote it, which reads best in errors.

        If that path means another file since the working directory changed, this is the original absolute
        path.
        """
        return self._named if self._named and _make_absolute(self._named) == self._found else self._found

    def _workspace(self) -> Workspace:
        """Read the recipe with the home's stored fit applied. The home must have been run before."""
        if not was_begun(self.home):
            raise UserError("nothing has been run in this home yet", self.home, "Call `run` first")
        return draft_with_fit(self.home, self._recipe, self._overrides, unset=self._unset)


def _make_absolute(recipe: str) -> str:
    """Return the absolute path of a recipe file. The name of a shipped recipe is returned unchanged."""
    path = storage.absolute(recipe)
    return path if recipe not in shipped_recipes() and os.path.isfile(path) else recipe


def _join_selection(selection: Selection | None) -> str | None:
    return selection if selection is None or isinstance(selection, str) else ",".join(selection)


def _format_overrides(overrides: Mapping[str, Any] | Sequence[str]) -> list[str]:
    """Convert overrides into `key=value` strings, as `--set` accepts them.

    Values are written as JSON, which is valid YAML and keeps a string such as `no` or `007` a string.
    """
    if not isinstance(overrides, Mapping):
        return [overrides] if isinstance(overrides, str) else list(overrides)
    return [
        f"{key}={json.dumps(value, ensure_ascii=False, default=_to_json_value)}"
        for key, value in overrides.items()
    ]


def _to_json_value(value: Any) -> Any:
    """Convert a path, or a numpy or torch value, into a type that `json.dumps` can write."""
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if not hasattr(value, "tolist"):
        fix = 'Use numbers, strings, paths, lists and dicts; name code by its target, "mine.py:name"'
        raise UserError(f"a recipe cannot hold a {type(value).__name__}", "overrides", fix)
    return value.tolist()


def _keep_semantic_if_selected(workspace: Workspace, select: str | None) -> Workspace:
    """Return the workspace with the semantic encoder's asset enabled, if `select` names that asset.

    A recipe that was fitted to the user's images does not need `tokenizer/semantic`, so it is otherwise left
    out of the asset graph.
    """
    if not (workspace.fit and "tokenizer/semantic" in (select or "")):
        return workspace
    tokenizer = workspace.recipe.tokenizer.model_copy(update={"keep_semantic": True})
    return replace(workspace, recipe=workspace.recipe.model_copy(update={"tokenizer": tokenizer}))


def _find_finished_folders(workspace: Workspace, key: str) -> list[str]:
    """Return the output folders of all partitions of an asset.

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
    """Select the catalogue files among an output's paths: a single catalogue, or one per work unit."""
    from nextscale.infra.outputs.catalogue import CATALOGUE

    return [CATALOGUE] if CATALOGUE in paths else [path for path in paths if "catalogue" in path]
