"""The `nextscale` command line, built with Typer.

Read `main.py` first: it registers the commands and reports errors. Each command has a module of its own, and
the docstring of its function is its `--help` text. Commands import heavy libraries inside their functions, so
that `--help` stays fast. A *recipe* is the YAML config file of a project, and a *home* is its output
directory.

`arguments/` declares and checks the commands' arguments, and `formatting/` prints their longer results.

Importing this package checks the platform and cleans the environment, before any library is imported.
"""

from nextscale.infra.system.environment import clean_environment
from nextscale.pipelines.cli.platform_check import require_supported_platform

require_supported_platform()
clean_environment()
