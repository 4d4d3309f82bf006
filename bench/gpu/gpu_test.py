"""Check nextscale on your GPU, time it beside transformers, and write one result file. Nothing is downloaded.

    make gpu-test
    make gpu-test ARGS='--only training generation/text --output speed.json'

Each case runs in its own process, so a crash in one does not stop the others. As many cases as fit on the
machine run at once, but a timing has the GPU alone. See docs/reference/gpus.md.
"""

from __future__ import annotations

import argparse
import importlib
import json
import os
import sys
import time
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import psutil

from bench.gpu import gpu_timing
from bench.harness import RESULTS, build_result, hardware

Checks = dict[str, dict[str, Any]]
"""Results by name. Each has the key `passed`, or the key `skipped` with a reason."""


@dataclass(frozen=True)
class Case:
    """A function of this package that takes the device and returns `Checks`, with what it needs to run."""

    target: str
    """The module and the function, as `module:function`."""
    gib: int
    """An allowance for the case's peak GPU memory, which decides what runs at the same time."""
    options: dict[str, Any] = field(default_factory=dict)
    gpus: int = 1


# A name is a part, or a part and one of its cases. The slow cases come first, so that they share one wave.
CASES = {
    "main-job": Case("gpu_runs:run_main_job", 8),
    "pipeline": Case("gpu_runs:run_pipeline", 4),
    "networks/builtin": Case("gpu_agreement:run_checks", 3),
    "networks/photos": Case("gpu_photos:run_checks", 3),
    "networks/batches": Case("gpu_batches:run_checks", 2),
    "sampling/paper": Case("gpu_sampling:run_checks", 2, {"passes": False}),
    "sampling/passes": Case("gpu_sampling:run_checks", 2, {"passes": True}),
    "sampling/paper-compiled": Case("gpu_sampling:run_checks", 2, {"passes": False, "compiled": True}),
    "sampling/passes-compiled": Case("gpu_sampling:run_checks", 2, {"passes": True, "compiled": True}),
    "training/0.5b": Case("gpu_speed:time_training", 56, {"size": "0.5b"}),
    "training/peer-compiled": Case("gpu_speed:time_peer_training", 32, {"compiled": True}),
    "generation/image-compiled": Case("gpu_speed:time_image", 4, {"size": "0.5b", "compiled": True}),
    "generation/text-compiled": Case("gpu_speed:time_text", 3, {"compiled": True}),
    "generation/peer-compiled": Case("gpu_speed:time_peer_text", 4, {"compiled": True}),
    "training/7b": Case("gpu_speed:time_training", 76, {"size": "7b"}),
    "generation/7b-compiled": Case("gpu_speed:time_image", 24, {"size": "7b", "compiled": True}),
    "generation/7b": Case("gpu_speed:time_image", 24, {"size": "7b"}),
    "training/peer": Case("gpu_speed:time_peer_training", 50),
    "generation/image": Case("gpu_speed:time_image", 4, {"size": "0.5b"}),
    "generation/text": Case("gpu_speed:time_text", 3),
    "generation/peer": Case("gpu_speed:time_peer_text", 4),
    "reduction": Case("gpu_reduction:reduction", 12, gpus=2),
}
PARTS = tuple(dict.fromkeys(name.partition("/")[0] for name in CASES))
COMPARED = (
    ("training/0.5b", "training/peer"),
    ("training/0.5b", "training/peer-compiled"),
    ("generation/text", "generation/peer"),
    ("generation/text", "generation/peer-compiled"),
    ("generation/text-compiled", "generation/peer-compiled"),
)
"""The pairs of cases, ours and transformers', for which the result has a ratio of tokens per second."""

PACKAGES = ["torch", "deepspeed", "ray", "transformers"]
_USABLE_FRACTION = 0.9
_RAM_GIB_PER_CASE = 8


def main() -> None:
    """Run the cases, print a line for each check, and exit with status 1 if any failed."""
    parser = _build_parser()
    options = parser.parse_args()
    if options.inside:
        name, file = options.inside
        Path(file).write_text(json.dumps(_call_case(CASES[name], options.device)))
        return
    from nextscale.infra.hardware.machines import local_gpus

    gpus = local_gpus() if options.device == "cuda" else []
    if options.device == "cuda" and not gpus:
        parser.exit(2, "torch finds no GPU: `nextscale doctor` says why, and what to install\n")
    names = [name for name in CASES if {name, name.partition("/")[0]} & set(options.only or PARTS)]
    output = options.output or (None if options.only else RESULTS / f"gpu-test-{options.device}.json")
    gib = _USABLE_FRACTION * gpus[0].gib if gpus else float("inf")
    checks: Checks = {}
    seconds: dict[str, int] = {}
    figures = {"gpus": [gpu.model_dump() for gpu in gpus], "checks": checks, "seconds": seconds}
    result, start = build_result("gpu-test", figures, PACKAGES, options.device), time.monotonic()
    for name, found, took in run_cases(names, options.device, gib, len(gpus), options.timeout):
        found = {f"{name}/{check}".rstrip("/"): one for check, one in found.items()}
        print(*(_describe(check, one) for check, one in found.items()), sep="\n", flush=True)
        checks |= found
        seconds |= {name: round(took), "all": round(time.monotonic() - start)}
        figures |= {"over_peer": compare_speeds(checks), "unfinished": sorted({*names} - {*seconds})}
        if output:  # It is written after every case, so that an interrupted run keeps its results.
            _replace_file(output, json.dumps(result, indent=2, sort_keys=True) + "\n")
    for pair, ratio in compare_speeds(checks).items():
        print(f"{pair}: {ratio} times the tokens per second")
    print(f"{seconds['all']} s" + f". Please send in {output}, also if a check failed." * bool(output))
    if failed := [name for name, one in checks.items() if not one.get("passed", True)]:
        sys.exit(f"failed: {', '.join(failed)}")


def _build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--device", default="cuda", choices=["cuda", "cpu"], help="cpu: rehearse, in small")
    parser.add_argument(
        "--only",
        nargs="+",
        choices=sorted({*PARTS, *CASES}),
        metavar="NAME",
        help=f"parts or cases to run; only --output then writes a file\nparts: {', '.join(PARTS)}",
    )
    parser.add_argument("--output", type=Path, help="default: bench/results/gpu-test-DEVICE.json")
    parser.add_argument("--timeout", type=float, default=1200, help="the seconds after which a case fails")
    parser.add_argument("--inside", nargs=2, help=argparse.SUPPRESS)
    return parser


def run_cases(
    names: Sequence[str], device: str, gib: float, gpus: int, timeout: float
) -> Iterator[tuple[str, Checks, float]]:
    """Run cases in waves, and yield each one's name, results and seconds as soon as it ends.

    Args:
        gib: the GPU memory that the cases may take together.
        gpus: the number of GPUs, or 0 for a rehearsal on the CPU.
    """
    fitting = []
    for name in names:
        if CASES[name].gib > gib:
            yield name, {"": {"skipped": f"needs {CASES[name].gib} GiB, and {gib:.0f} are usable"}}, 0
        elif 0 < gpus < CASES[name].gpus:
            yield name, {"": {"skipped": f"needs {CASES[name].gpus} GPUs"}}, 0
        else:
            fitting.append(name)
    machine = hardware()
    width = max(1, min(machine["cores"], int(machine["memory_gib"] / _RAM_GIB_PER_CASE)))
    for wave in plan_waves(fitting, gib, width):
        print(f"running {', '.join(wave)} ...", flush=True)
        threads = max(2, machine["cores"] // len(wave))
        with TemporaryDirectory() as folder, ExitStack() as stack, ThreadPoolExecutor(len(wave)) as pool:
            # Every case holds its lock before any starts, so that no timing can begin too early.
            locks = {name: stack.enter_context(gpu_timing.share_gpu(Path(folder, "lock"))) for name in wave}
            runs = [pool.submit(_run_case, name, device, locks[name], threads, timeout) for name in wave]
            yield from (run.result() for run in as_completed(runs))


def plan_waves(names: Sequence[str], gib: float, width: int) -> list[list[str]]:
    """Put each case into the first wave that still has memory for it, and fewer than `width` cases."""
    waves: list[list[str]] = []
    for name in names:
        for wave in waves:
            if len(wave) < width and sum(CASES[one].gib for one in (*wave, name)) <= gib:
                wave.append(name)
                break
        else:
            waves.append([name])
    return waves


def _run_case(name: str, device: str, lock: int, threads: int, timeout: float) -> tuple[str, Checks, float]:
    """Run one case in a subprocess. If it crashes or times out, its result is a single failed check."""
    # By default, every process would start a thread and a compiler for each core.
    limits = {"OMP_NUM_THREADS": str(threads), "TORCHINDUCTOR_COMPILE_THREADS": str(max(4, threads))}
    environment = limits | os.environ | {gpu_timing.LOCK_VARIABLE: str(lock)}
    # A timing also waits for the other cases of its wave, which may take their whole time.
    timeout *= 2 if CASES[name].target.startswith("gpu_speed:") else 1
    start = time.monotonic()
    with TemporaryDirectory() as folder, Path(folder, "log").open("w+", errors="replace") as log:
        file = Path(folder, "checks.json")
        command = [sys.executable, "-m", "bench.gpu.gpu_test", "--device", device]
        command += ["--inside", name, str(file)]
        process = psutil.Popen(command, stdout=log, stderr=log, env=environment, pass_fds=[lock])
        try:
            ending = f"the process ended with status {process.wait(timeout)}"
        except psutil.TimeoutExpired:
            for one in (*process.children(recursive=True), process):
                with suppress(psutil.NoSuchProcess):
                    one.kill()
            process.wait()
            ending = f"not finished after {timeout:.0f} s"
        finally:
            gpu_timing.release_gpu(lock)
        log.seek(0)
        output = log.read()
        found = json.loads(file.read_text()) if file.exists() else {"": failure(f"{output}\n{ending}")}
    return name, found, time.monotonic() - start


def _call_case(case: Case, device: str) -> Checks:
    module, function = case.target.split(":")
    try:
        checks: Checks = getattr(importlib.import_module(f"bench.gpu.{module}"), function)(
            device, **case.options
        )
    except Exception:
        return {"": failure(traceback.format_exc())}
    return checks


def failure(output: str) -> dict[str, Any]:
    """Build a failed check's result from the last 40 lines of its output, hiding the user's home path."""
    return {"passed": False, "error": output.replace(str(Path.home()), "~").strip().splitlines()[-40:]}


def run_each(checks: Mapping[str, Callable[..., dict[str, Any]]], *arguments: str) -> Checks:
    """Call each check with the same arguments. An exception fails only its own check."""
    found = {}
    for name, check in checks.items():
        try:
            found[name] = check(*arguments)
        except Exception:
            found[name] = failure(traceback.format_exc())
    return found


def compare_speeds(checks: Checks) -> dict[str, float]:
    """Return our tokens per second over the peer's, for each pair in `COMPARED` that has passed."""
    speeds = {name: one.get("tokens_per_second") for name, one in checks.items() if one.get("passed")}
    return {
        f"{ours} over {theirs}": round(own / other, 2)
        for ours, theirs in COMPARED
        if (own := speeds.get(ours)) and (other := speeds.get(theirs))
    }


def _describe(name: str, check: dict[str, Any]) -> str:
    """Return one line about a check. The result file has the kernels, and more of an error."""
    if "skipped" in check:
        return f"  skip   {name}: {check['skipped']}"
    shown = {key: value for key, value in check.items() if key not in ("passed", "kernels")}
    details = check["error"][-1] if "error" in check else json.dumps(shown)
    return f"  {'ok    ' if check['passed'] else 'FAILED'} {name}: {details}"


def _replace_file(file: Path, text: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    (partial := file.with_name(f"{file.name}.partial")).write_text(text, encoding="utf-8")
    partial.replace(file)


if __name__ == "__main__":
    main()
