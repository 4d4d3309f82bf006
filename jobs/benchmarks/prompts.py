"""Read a benchmark's official prompts, rubrics and input images: the job `prompts/<benchmark>`.

The prompts are checked, and optionally rewritten, only once for all stages.
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from huggingface_hub.errors import HfHubHTTPError, LocalEntryNotFoundError
from pydantic import Field

from nextscale.infra.config.section import Section, is_none
from nextscale.infra.errors import UserError, one_line
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, commit, only_input
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output, digest
from nextscale.infra.plugins.host import Host
from nextscale.infra.reporter import Reporter
from nextscale.jobs.benchmarks.downloads import missing_dataset_error, require_downloaded
from nextscale.jobs.benchmarks.editcanvas.cases import read_cases
from nextscale.jobs.benchmarks.plugin_prompts import prompt_row
from nextscale.jobs.benchmarks.scorers import Query, ask_once
from nextscale.jobs.benchmarks.settings import (
    CanvasPromptSettings,
    PluginPromptSettings,
    PromptSettings,
    Rewriter,
    _AnyKind,
)
from nextscale.jobs.benchmarks.suite import OVERALL, Case, Question, load_suite
from nextscale.jobs.common.media.images import DecodeError, decode_reduced

FILE = "data/prompts.json"

_MAX_PLUGIN_PROMPTS = 100_000
"""The maximum number of prompts that are read from a plug-in, whose generator might never end."""


class Prompts(Section):
    """The cases of a benchmark with their provenance, as stored in the output of `prompts/<benchmark>`."""

    kind: _AnyKind
    cases: list[Case]
    rewriter: str | None
    """The version of the language model that rewrote the prompts, or None if they were not rewritten."""
    unofficial: list[str]
    """A note for each way in which these prompts differ from those behind the paper's table."""
    protocol: str | None = Field(default=None, exclude_if=is_none)
    """The version of GEdit's protocol, or None for the original one."""


def read_prompts(folder: str) -> Prompts:
    """Load the benchmark cases from the folder of a finished `prompts/<benchmark>` output."""
    return Prompts.model_validate_json(storage.read_bytes(storage.join(folder, FILE)))


def run(
    spec: JobSpec[PromptSettings | CanvasPromptSettings | PluginPromptSettings], report: Reporter
) -> Manifest:
    """Read, check and optionally rewrite a benchmark's prompts, and write them with their input images.

    Raises:
        UserError: a file is missing, damaged or from another version, or a prompt could not be rewritten.
    """
    settings, output = spec.settings, Output(spec.output)
    every, cases, taken, files = list[Case](), list[Case](), Counter[str](), dict[str, FileEntry]()
    left_out = Counter[str]()
    if isinstance(settings, PluginPromptSettings):
        read, where, protocol = _read_plugin_cases(settings), settings.plugin.target, None
    else:
        where = str(settings.dataset or spec.asset)
        read, protocol = _read(spec, left_out), None if settings.protocol == "original" else settings.protocol
    for case, pictures in read:
        every.append(case)
        taken[case.group] += 1
        if settings.limit is None or taken[case.group] <= settings.limit:
            entries = [_publish_picture(output, case, data, where) for data in pictures]
            files |= {entry.path: entry for entry in entries}
            cases.append(case.model_copy(update={"pictures": tuple(entry.path for entry in entries)}))
    unofficial = _check_version(every, settings) if isinstance(settings, PromptSettings) else []
    if isinstance(settings, CanvasPromptSettings):
        _require_samples(every, left_out, spec.asset)
        unofficial.append("samples of your own, as those of EditCanvas are not published")
    if len(cases) < len(every):
        left_out["beyond_limit"] = len(every) - len(cases)
        unofficial.append(f"only {len(cases):,} of {len(every):,} prompts")
    cases, rewriter = _rewrite(cases, settings.rewriter, spec, report) if settings.rewriter else (cases, None)
    prompts = Prompts(
        kind=settings.kind, cases=cases, rewriter=rewriter, unofficial=unofficial, protocol=protocol
    )
    file = output.publish(FILE, prompts.model_dump_json(indent=1).encode(), len(cases))
    counts = Counts(total=len(cases) + left_out.total(), kept=len(cases), rejected=left_out)
    return commit(spec, [file, *files.values()], counts, {"groups": Counter(case.group for case in cases)})


def checksum(cases: Sequence[Case]) -> str:
    """Return a short hash of the cases' prompts and scorer questions, which identifies their version."""
    return digest(
        [(one.id, one.group, one.prompt, [(q.system, q.text) for q in one.questions]) for one in cases]
    )[:12]


def _read(spec: JobSpec[Any], left_out: Counter[str]) -> Iterator[tuple[Case, Sequence[bytes]]]:
    require_downloaded(settings := spec.settings)
    try:
        if isinstance(settings, CanvasPromptSettings):
            made = spec.asset.replace("prompts/", "samples/", 1)
            folder = settings.dataset or storage.join(only_input(spec, made), "data")
            yield from read_cases(settings, storage.absolute(folder), left_out)
        else:
            suite = load_suite(settings.kind)
            read = suite.protocols.get(settings.protocol, suite).read
            yield from read(Path(settings.repository or "").expanduser(), settings.dataset or "")
    except (HfHubHTTPError, LocalEntryNotFoundError) as error:
        raise missing_dataset_error(settings.kind, settings.dataset, "the hub does not provide it") from error
    except (OSError, ValueError, LookupError, TypeError, SyntaxError) as error:
        what = f"cannot be read as {settings.kind} ({type(error).__name__}: {one_line(error)})"
        places = (settings.repository, getattr(settings, "subject_repository", None), settings.dataset)
        where = " and ".join(filter(None, places))
        raise UserError(
            what, where, "docs/reference/benchmarks.md names the files and their versions"
        ) from error


def _require_samples(cases: Sequence[Case], left_out: Counter[str], asset: str) -> None:
    if not cases:
        why = ", ".join(f"{reason} {number:,}" for reason, number in left_out.items()) or "there are none"
        page = f"Accept some at /review/{asset.partition('/')[2]} of `nextscale up`"
        raise UserError(f"no sample is left ({why})", asset, page if left_out else "Add some to `dataset`")


def _read_plugin_cases(settings: PluginPromptSettings) -> Iterator[tuple[Case, Sequence[bytes]]]:
    """Yield the cases of a user's plug-in benchmark, each with its input images.

    The plug-in is loaded even if the recipe lists the prompts, so that a broken one fails before any
    training.
    """
    target, number = settings.plugin.target, -1
    with Host(settings.plugin) as host:
        rows: Iterator[tuple[dict[str, Any], list[bytes]]] = map(prompt_row, settings.prompts or ())
        if settings.prompts is None:
            if not host.has("prompts"):
                raise UserError("has no method `prompts`", target, "Add one, or list `prompts` in the recipe")
            rows = host.stream(check=prompt_row, method="prompts")
        for number, (row, files) in enumerate(rows):
            if number == _MAX_PLUGIN_PROMPTS:
                raise UserError(f"has over {_MAX_PLUGIN_PROMPTS:,} prompts", target, "Return fewer")
            questions, group = [Question(text=row["prompt"], facts=row)], row.get("group", OVERALL)
            yield Case(id=f"{number:05d}", group=group, prompt=row["prompt"], questions=questions), files
    if number < 0:
        raise UserError("has no prompts", target, "Return some from its method `prompts`")


def _publish_picture(output: Output, case: Case, data: bytes, where: str) -> FileEntry:
    try:
        decode_reduced(data or b"", 64)
    except DecodeError as error:
        what = f"an image of {case.id} cannot be used: {error.detail}"
        raise UserError(what, where, "Replace it, or download it again") from error
    return output.publish(f"data/inputs/{hashlib.sha256(data).hexdigest()[:24]}", data)


def _check_version(cases: Sequence[Case], settings: PromptSettings) -> list[str]:
    """Compare a benchmark's prompts with the official ones, and return a note for any difference.

    Raises:
        UserError: there are no prompts, or they differ although `settings.official` is set.
    """
    suite, where = load_suite(settings.kind), str(settings.repository)
    if not cases:
        raise UserError("there are no prompts", settings.dataset or where, "Check the path")
    if suite.prompts not in (None, len(cases)):
        difference = f"{len(cases):,} prompts instead of the official {suite.prompts:,}"
    elif suite.checksum not in (None, checksum(cases)):
        difference = "prompts or rubrics of another version"
    else:
        return []
    if settings.official:
        fix = "Use the version that docs/reference/benchmarks.md names, or set `official: false`"
        raise UserError(f"has {difference}", where, fix)
    return [difference]


def _rewrite(
    cases: Sequence[Case], rewriter: Rewriter, spec: JobSpec[Any], report: Reporter
) -> tuple[list[Case], str]:
    queries = [
        Query(case.id, Question(text=rewriter.instruction.replace("{prompt}", case.prompt))) for case in cases
    ]
    answers, version = ask_once(queries, rewriter, spec, report)
    pairs = list(zip(cases, answers, strict=True))
    if kept := [case.id for case, answer in pairs if not answer.text]:
        report.log(f"the rewriter returned nothing for {', '.join(kept)}: these prompts stay unchanged")
        version += f", but for {len(kept)} prompts"
    return [case.model_copy(update={"rewritten": answer.text or None}) for case, answer in pairs], version
