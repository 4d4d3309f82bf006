"""The entry point of the `nextscale` command. It registers the subcommands and reports errors in one line.

The exit code is 0 for success, 1 for a user error or a bug, 2 for an invalid command line, and 130 if the
command was interrupted or stopped on request.

Importing this module does not import torch, ray or dagster, so that `--help` is fast.
"""

from __future__ import annotations

import gc
import io
import logging
import os
import signal
import sys
import warnings
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import Annotated, NoReturn

import typer
from typer.exceptions import TyperException

from nextscale import __version__
from nextscale.infra.errors import StoppedError, UserError, is_interrupt
from nextscale.infra.files.full_disk import find_full_disk
from nextscale.infra.notices import Notice
from nextscale.infra.system.quick_exit import skip_final_collections
from nextscale.infra.system.terminal_text import printable
from nextscale.infra.system.url_secrets import remove_url_secrets
from nextscale.pipelines.cli import (
    adopt,
    clean,
    compare,
    continue_training,
    correct,
    doctor,
    evaluate,
    evaluate_tokenizer,
    example_data,
    export,
    export_dataset,
    flops,
    forget,
    generate,
    import_tokenizer,
    inspect,
    label,
    models,
    plan,
    recipe,
    run,
    schema,
    search,
    serve,
    status,
    trace,
    up,
)
from nextscale.pipelines.cli.arguments.output_file import NothingWritten

INTERRUPTED = 130

HELP = """
A pipeline from your images, edits, subject pairs and videos to one image-text model. nextscale curates and
captions the data, filters videos with RAFT, extracts tokens with self-correction, packs them by FLOPs, trains
in stages with DeepSpeed on Ray Train, and finishes with GRPO. Every step is a Dagster asset with lineage,
counts and previews. You can kill any command at any time: run it again to continue, with byte-identical
results.

A **recipe** is a YAML file that describes a whole project: where the data comes from, the filters, the
resolution levels, the tokenizer, the model and its training stages. Use a shipped recipe (`unified`,
`photos`, `demo`), edit a copy, or change single settings with `--set`. `nextscale recipe` shows where each
value came from.

A **home** is the output folder (or `s3://bucket/prefix`) that stores everything built from a recipe, so that
nothing is built twice.
"""

_EXAMPLES = """
Examples (each command's `--help` has more):

- `nextscale demo`: run the whole pipeline on a laptop, from images to a new model, without downloads
- `nextscale up`: view the results in a browser
- `nextscale generate "a red circle" -o circle.png`: generate an image with the trained model
- `nextscale run ./data`: train on your own photos, edits, subjects or videos
- `nextscale inspect ./data`: show what `run` would find in a folder, with some of its records
- `nextscale run --recipe demo --select group:curation_t2i`: stop after curation
- `nextscale continue --steps 500`: train the last model for 500 more steps
- `nextscale export --step best -o my-model`: export the best checkpoint, with a model card
"""

app = typer.Typer(
    name="nextscale",
    help=HELP,
    epilog=_EXAMPLES,
    rich_markup_mode="markdown",
    add_completion=False,
    pretty_exceptions_enable=False,
    no_args_is_help=True,
)
_GROUPS: dict[str, list[Callable[..., None]]] = {
    "Run": [
        run.demo,
        recipe.recipe,
        plan.plan,
        run.run,
        continue_training.continue_training,
        up.up,
        status.status,
    ],
    "Data": [
        example_data.example_data,
        inspect.inspect,
        search.search,
        correct.correct,
        trace.trace,
        forget.forget,
        export_dataset.export_dataset,
    ],
    "Models": [
        models.models,
        label.label,
        adopt.adopt,
        compare.compare,
        evaluate.evaluate,
        generate.generate,
        serve.serve,
        export.export,
    ],
    "Tokenizers": [import_tokenizer.import_tokenizer, evaluate_tokenizer.evaluate_tokenizer],
    "Tools": [clean.clean, flops.flops, schema.schema, doctor.doctor],
}
for _group, _commands in _GROUPS.items():
    for _command in _commands:
        _name = "continue" if _command is continue_training.continue_training else None
        app.command(_name, rich_help_panel=_group)(_command)


def _print_version(asked: bool) -> None:
    if asked:
        print(f"nextscale {__version__}")
        raise typer.Exit


@app.callback()
def _options(
    _debug: Annotated[bool, typer.Option("--debug", help="Show the traceback of an error.")] = False,
    _version: Annotated[
        bool, typer.Option("--version", callback=_print_version, is_eager=True, help="Show the version.")
    ] = False,
) -> None: ...


def main() -> int:
    """Run the command that `sys.argv` names, and return its exit code."""
    _force_utf8()
    _reduce_garbage_collection()
    _end_on_signals()
    _show_discovery()
    arguments, debug = _take_debug(sys.argv[1:] or ["--help"])
    if not debug:
        # Only our own `Notice` warnings are meant for users. All others are meant for library authors.
        warnings.simplefilter("ignore")
        warnings.simplefilter("always", Notice)
        warnings.showwarning = lambda message, *_: (
            _warn_once(str(message)) if isinstance(message, Notice) else None
        )
    try:
        code = int(app(args=arguments, standalone_mode=False) or 0)
    except NothingWritten as advice:
        _exit_immediately(f"interrupted: nothing was written{advice}")
    except StoppedError as stop:
        _exit_immediately(printable(f"{stop.where} {stop.what}; run the same command again to continue"))
    except BaseException as error:
        if debug:
            raise
        code = _report(error)
    if code and "ray" in sys.modules:
        from nextscale.infra.launching.local_ray import keep_ray_logs

        keep_ray_logs()
    if code == INTERRUPTED:
        _exit_immediately("interrupted: run the same command again to continue")
    return code


def _force_utf8() -> None:
    """Restart Python in UTF-8 mode if the locale has another encoding, and escape unprintable output.

    File names and captions need UTF-8, whatever the locale.
    """
    if sys.getfilesystemencoding() != "utf-8":
        os.execv(sys.executable, [sys.executable, "-X", "utf8", *sys.orig_argv[1:]])
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")


@cache
def _reduce_garbage_collection() -> None:
    """Make garbage collection rare: importing torch or Dagster creates many live objects to scan."""
    gc.set_threshold(50_000)
    skip_final_collections()


def _end_on_signals() -> None:
    """Turn SIGTERM and SIGHUP (a closed terminal) into SIGINT, so that they act like Ctrl-C."""
    # Python does not install this handler if the shell started us in the background.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:  # `nohup` ignores SIGHUP
            signal.signal(number, _interrupt)


def _interrupt(number: int, _frame: object) -> None:
    # When a terminal closes, both the shell and the kernel send SIGHUP. A training would treat the second
    # signal as a request to stop without a checkpoint.
    if number == signal.SIGHUP:
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
    signal.raise_signal(signal.SIGINT)


class _Stderr(logging.Handler):
    """A logging handler that looks up `sys.stderr` for each record, because progress bars replace it."""

    def emit(self, record: logging.LogRecord) -> None:
        prefix = "warning: " if record.levelno >= logging.WARNING else ""
        print(prefix + remove_url_secrets(record.getMessage()), file=sys.stderr)


@cache
def _show_discovery() -> None:
    """Print the log messages of source discovery, which say which files were read and which ignored."""
    logger = logging.getLogger("nextscale.jobs.discovery.discover")
    logger.setLevel(logging.INFO)
    logger.addHandler(_Stderr())


def _take_debug(arguments: list[str]) -> tuple[list[str], bool]:
    """Return the arguments without any `--debug` before a `--`, and whether that flag was present."""
    end = arguments.index("--") if "--" in arguments else len(arguments)
    options = [a for a in arguments[:end] if a != "--debug"]
    return options + arguments[end:], len(options) < end


def _report(error: BaseException) -> int:
    """Print an error as one line on stderr, and return the exit code for it."""
    if isinstance(error, SystemExit):
        raise error
    if is_interrupt(error):
        return INTERRUPTED
    if isinstance(error, BrokenPipeError):
        # The reader of our output has exited; keep Python from complaining when it flushes.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 1
    if isinstance(error, TyperException):
        context = getattr(error, "ctx", None)
        command = context.command_path if context else "nextscale"
        _print_error(f"{error.format_message().rstrip('.')}. Try '{command} --help'")
        return error.exit_code
    _print_error(_describe(error))
    return 1


def _describe(error: BaseException) -> str:
    if isinstance(explained := find_full_disk(error) or error, UserError):
        return str(explained)
    if isinstance(error, PermissionError) and isinstance(error.filename, str):
        return f"{error.filename}: access denied. Check the permissions of this file and of its folder"
    text = " ".join(str(error).split())
    return f"{type(error).__name__}: {text}. This is a defect: run again with --debug for the traceback"


def _print_error(line: str) -> None:
    print(f"error: {printable(line)}", file=sys.stderr)


@cache
def _warn_once(line: str) -> None:
    print(f"warning: {remove_url_secrets(line)}", file=sys.stderr)


def _exit_immediately(line: str) -> NoReturn:
    """Print one line, kill all child processes and exit immediately with the code for an interrupt.

    Ray's own shutdown is slow and leaves processes behind.
    """
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    from nextscale.infra.system.processes import kill_descendants

    with suppress(OSError):  # The terminal may have been closed.
        print(line, file=sys.stderr, flush=True)
    # Ray logs errors in this process when its processes are killed.
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stderr.fileno())
    kill_descendants()
    os._exit(INTERRUPTED)
