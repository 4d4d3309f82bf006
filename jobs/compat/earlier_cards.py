"""Keep the fingerprints of shipped models whose cards have been edited since their release.

If a recipe names a model by its path, the fingerprint covers every file in the folder, including the card.
Up to release 0.6.0, three cards stated no licence.
"""

from __future__ import annotations

_RELEASED_CHECKSUMS = {
    "3b7e226316fad445d9b7391636453d38e973f66200c86907992e3820dda1e7c1": (  # builtin
        "bf9b534364c570805bb4688602850991a30323b07848dc0024a80dea7e943027"
    ),
    "121eef8917fa907c3e5405677d91047e602671f6a80859808faf33a492f6c6fa": (  # scenes
        "1639f634905e9b5d48853c70293c85880082c50351b2d7b08eab1540da74aa22"
    ),
    "6bfa69891f142608be0ffd985ca570d8f8ade188ed9e98d0605bbd3eac7e233e": (  # small-decoder
        "088f7430f47923a55562a21031489a1d9f69d925b4d6429349f213a7cb94b67a"
    ),
}
"""The SHA-256 of each card as it was first released, by its current SHA-256."""


def ignore_card_edits(checksum: str) -> str:
    """Convert the checksum of a shipped model's card to its released one. Keep any other checksum."""
    return _RELEASED_CHECKSUMS.get(checksum, checksum)
