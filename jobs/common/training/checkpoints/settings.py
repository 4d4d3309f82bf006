"""Define how a recipe or a command names the steps of checkpoints."""

BEST = -1
"""The placeholder step number that stands for the checkpoint with the lowest held-out loss."""


def steps_in(text: str) -> tuple[int, ...]:
    """Parse the checkpoint steps in `5000`, `4000+4500+5000` or `best`. Return () for any other text."""
    if text == "best":
        return (BEST,)
    steps = text.split("+")
    return tuple(map(int, steps)) if all(step.isdecimal() for step in steps) else ()
