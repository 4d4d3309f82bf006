"""Compare text dialogues by what is their own, and not by an instruction or a passage that they share.

`text/scored` stores a hash of each sentence of a dialogue. `text/filtered` then leaves out the sentences that
several dialogues have, and looks for near duplicates among the rest.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

import numpy as np
import numpy.typing as npt

from nextscale.infra.words import fold
from nextscale.jobs.common.media.text_checks.sentences import SENTENCE_END
from nextscale.jobs.curate.text.minhash import compute_minhashes
from nextscale.jobs.ingest.sources import Turn

SENTENCES = "sentence_hashes"
"""The catalogue column with the result of `hash_sentences`."""

_MIN_SHARING = 3
"""The number of dialogues from which a sentence counts as a shared instruction or passage."""


def hash_sentences(turns: Sequence[Turn]) -> bytes:
    """Return the sorted 64-bit hashes of the distinct sentences of a dialogue's questions and answers.

    The lowest bit of a hash is set for the sentence of an answer. Case, spacing and full stops are ignored.
    """
    hashes = set[int]()
    for turn in (one for one in turns if one.role != "system"):
        for sentence in SENTENCE_END.split(turn.text):
            if plain := " ".join(fold(sentence).split()).rstrip(".!?\u3002"):
                digest = hashlib.blake2b(plain.encode(), digest_size=8).digest()
                hashes.add(int.from_bytes(digest) & ~1 | (turn.role == "assistant"))
    return np.array(sorted(hashes), "<u8").tobytes()


def compute_own_signatures(dialogues: Sequence[bytes]) -> list[bytes]:
    """Return the MinHash signature of each dialogue's sentences that are not shared.

    A dialogue that has only shared sentences gets one item, which stands for their combination.
    """
    hashes, counts = np.unique(_read(b"".join(dialogues)), return_counts=True)
    own = (one[counts[np.searchsorted(hashes, one)] < _MIN_SHARING] for one in map(_read, dialogues))
    sets = [[one.tobytes() for one in some] or [whole] for some, whole in zip(own, dialogues, strict=True)]
    digests = b"".join(hashlib.sha1(item).digest()[:4] for items in sets for item in items)
    return compute_minhashes(np.frombuffer(digests, "<u4"), np.fromiter(map(len, sets), np.int64))


def compare_answers(first: bytes, second: bytes) -> float:
    """Return the Jaccard similarity of the sentences in two dialogues' answers."""
    one, other = ({value for value in _read(data).tolist() if value & 1} for data in (first, second))
    return len(one & other) / max(1, len(one | other))


def _read(data: bytes) -> npt.NDArray[np.uint64]:
    return np.frombuffer(data, "<u8")
