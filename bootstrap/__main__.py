"""Bring a virtual environment up to date with the checkout in the working directory.

Each step looks at what exists, so a run that was killed at any point finishes when it is repeated.
"""

import argparse
import platform
import sys
from pathlib import Path

from bootstrap.commands import SetupError, report
from bootstrap.environment import Environment
from bootstrap.packages import Installer
from bootstrap.pythons import check_request, choose_python
from bootstrap.torch_builds import choose_build, detect_driver
from bootstrap.uv import provide_uv


def is_current(environment: Environment, options: argparse.Namespace) -> bool:
    """Return whether the environment works, and has the requested Python and build of torch."""
    if options.torch and options.torch != environment.read_build():
        return False
    return not environment.find_problem(options.python)


def prepare_interpreter(environment: Environment, options: argparse.Namespace) -> str:
    """Create the environment, or replace one whose Python does not suit. Return the path of uv."""
    problem = environment.find_problem(options.python)
    request = options.python or options.python_if_new
    if problem and request:
        check_request(request)  # Refuse it before anything is downloaded.
    uv = provide_uv(environment.folder)
    if problem:
        python = choose_python(uv, request, options.prefer[::-1])
        if environment.list_packages():
            report(f"Replacing {environment.folder}, because {problem}.")
        report(f"Creating {environment.folder} with Python {python.version} ({python.executable}).")
        environment.create(uv, python)
    environment.link_own_uv()
    return uv


def detect_build(installer: Installer) -> str:
    """Return the build of torch that suits this machine, or PyPI's if PyTorch's index does not supply it."""
    build, reason = choose_build(platform.system(), platform.machine(), detect_driver())
    if build != "pypi" and not installer.can_reach_index(build):
        loss = "is 4 GB larger" if build == "cpu" else "may not run on this GPU"
        report(f"PyTorch's index cannot be reached, so PyPI's torch replaces TORCH={build}. It {loss}.")
        return "pypi"
    report(f"Using TORCH={build} ({reason}).")
    return build


def set_up(environment: Environment, options: argparse.Namespace) -> None:
    """Run all steps of the setup."""
    uv = prepare_interpreter(environment, options)
    installer = Installer(uv, environment)
    if not environment.stamp.exists():
        environment.forget_damaged_packages()

    last_build = environment.read_build()
    named_build = options.torch or last_build or options.torch_if_new
    build = named_build or detect_build(installer)
    report("Installing the packages. The first time, this downloads a few GB.")
    if build != last_build:
        installer.check_build(build)
        environment.mark_incomplete()
        installer.remove_torch()
    # A detected build is recorded only at the end, so that a repeated run can still fall back to PyPI's.
    if named_build:
        environment.record_build(build)

    environment.mark_incomplete()
    installer.install(build)
    environment.record_build(build)
    report("Compiling their bytecode. The first time, this can take a few minutes.")
    installer.compile_bytecode()
    environment.mark_complete()


def main() -> None:
    """Parse the arguments that the Makefile passes, and run the setup or the check."""
    parser = argparse.ArgumentParser(prog="bootstrap", description=__doc__)
    parser.add_argument("--venv", type=Path, required=True, help="the environment's folder")
    parser.add_argument("--torch", default="", help="the build of torch")
    parser.add_argument("--torch-if-new", default="", help="the build of torch, if the environment has none")
    parser.add_argument(
        "--python", default="", help="the interpreter; an environment with another is replaced"
    )
    parser.add_argument(
        "--python-if-new", default="", help="the interpreter, if an environment must be created"
    )
    parser.add_argument(
        "--prefer", nargs="*", default=[], help="interpreters to try first, the best one last"
    )
    parser.add_argument("--check", action="store_true", help="only print `current` if `is_current` holds")
    options = parser.parse_args()
    environment = Environment(options.venv)
    try:
        if options.check:
            print("current" if is_current(environment, options) else "outdated")
            return
        if options.python:
            check_request(options.python)
        with environment.lock():
            set_up(environment, options)
    except SetupError as error:
        sys.exit(str(error))
    except OSError as error:
        sys.exit(
            f"{error}. Check the permissions and the free space of {options.venv}, and repeat the command."
        )
    except KeyboardInterrupt:
        sys.exit("The setup was interrupted. Repeat the command to finish it.")


if __name__ == "__main__":
    main()
