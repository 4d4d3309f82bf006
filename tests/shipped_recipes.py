"""The settings without which a shipped recipe cannot be read."""

UNIFIED = ("unified", "unified-continue", "unified-scratch")


def list_required_settings(name: str) -> list[str]:
    """Return the overrides that a shipped recipe needs: `unified` names no source of its own."""
    families = ("t2i", "edit", "subject", "video") if name in UNIFIED else ()
    return [f"sources.{family}.uri={'images' if family == 't2i' else family}" for family in families]
