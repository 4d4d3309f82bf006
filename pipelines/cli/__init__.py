"""The command `nextscale`. Checks the platform and cleans the environment before any library is imported."""

from nextscale.infra.environment import clean_environment
from nextscale.pipelines.cli.platform_check import require_supported_platform

require_supported_platform()
clean_environment()
