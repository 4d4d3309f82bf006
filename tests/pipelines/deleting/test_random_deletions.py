"""A stateful property test: `clean` and `forget --purge` delete what they must, and nothing else.

A seed shuffles a deck of moves (`simulation.py`), which change the sources, run commands and kill them.
After each move, `oracle.py` checks these invariants:

- purge: the home has no image, thumbnail or token of a purged record.
- last copy: an image that cannot be read from its source is still in the home. An image that has left the
  dataset is exempt, unless a kept model was trained on it and it was not pruned.
- lineage: `trace` still names every kept model for each unpurged record that the model was trained on.
- plain reading: `data/*.tar` of a finished output gives all of its records or none.

At the end, a run must succeed, and the exports must have exactly the expected images. No command may print a
traceback. A failure lists the seed and all moves. To choose the seeds of the long form:

    NEXTSCALE_DELETION_SEEDS="7 8" .venv/bin/pytest -m chaos tests/pipelines/deleting
"""

import os

import pytest
from tests.pipelines.deleting.simulation import MOVES, Simulation
from tests.pipelines.deleting.sources import NOUNS

pytestmark = pytest.mark.usefixtures("forked_python", "ray_session")

SEEDS = [int(seed) for seed in os.environ.get("NEXTSCALE_DELETION_SEEDS", "1 2 3").split()]


def play(simulation):
    """Make all moves, and fail on any violation. The seed and the moves are printed even after an error."""
    try:
        simulation.play()
    finally:
        print("\n".join(simulation.log))
    problems = [f"{name}: {one}" for name, messages in simulation.violations.items() for one in messages]
    problems += [f"the move {name} never had an effect" for name in MOVES if name not in simulation.played]
    problems += [f"no record of {one} was purged" for one in NOUNS if one not in simulation.purged_families]
    if problems:
        pytest.fail("\n".join([simulation.log[0], *problems]), pytrace=False)


@pytest.mark.integration
@pytest.mark.core
def test_every_kind_of_move_keeps_the_invariants(tmp_path):
    play(Simulation(tmp_path, 0, is_short=True))


@pytest.mark.chaos
@pytest.mark.parametrize("seed", SEEDS)
def test_random_moves_keep_the_invariants(tmp_path, seed):
    """Every fifth seed has small tars without an index, and every fifth has no hard links."""
    play(Simulation(tmp_path, seed, shares_always=seed % 5 != 2, has_links=seed % 5 != 3))
