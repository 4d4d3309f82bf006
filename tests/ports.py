"""Choose a port for a server that a test starts."""

import secrets

from nextscale.pipelines.cli.up import next_free


def find_free_port(number=1):
    """Return the first of `number` consecutive free ports.

    The ports lie above those of Ray's workers and below the ephemeral range. In that range, any outgoing
    connection could take a port while the server is still starting.
    """
    return next_free(20_000 + secrets.randbelow(12_000), number)
