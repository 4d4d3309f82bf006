"""Observe the batches in which jobs generate images, and compare the images of two runs."""

from contextlib import contextmanager
from unittest.mock import patch

import numpy as np
from PIL import Image

from nextscale.model.inference import out_of_memory


@contextmanager
def generated_batches():
    """Yield a list that gets the size of each batch that the transformer generates in the block."""
    sizes, generate = [], out_of_memory.generate

    def note(model, requests, **options):
        sizes.append(len(requests))
        return generate(model, requests, **options)

    with patch.object(out_of_memory, "generate", note):
        yield sizes


def max_difference(first, second):
    """Return the largest difference of a pixel between the PNG files of one folder and those of another."""
    paths = [path.relative_to(first) for path in first.rglob("*.png")]
    return max(
        np.abs(np.array(Image.open(first / one), int) - Image.open(second / one)).max() for one in paths
    )
