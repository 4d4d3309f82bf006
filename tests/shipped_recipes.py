"""The settings without which a shipped recipe cannot be read, and a recipe for tests that run a pipeline."""

from pathlib import Path

ALL_FAMILIES = str(Path(__file__).with_name("all_families.yaml"))

UNIFIED = ("unified", "unified-continue", "unified-scratch")


def list_required_settings(name: str) -> list[str]:
    """Return the overrides that a shipped recipe needs: `unified` and `nextflow` name no source."""
    families = ("t2i", "edit", "subject", "video") if name in (*UNIFIED, "nextflow") else ()
    return [f"sources.{family}.uri={'images' if family == 't2i' else family}" for family in families]
