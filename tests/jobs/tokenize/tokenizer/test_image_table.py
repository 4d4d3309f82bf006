"""The compact table of images, and its bounded subset, choose the images that a list of all would choose."""

import numpy as np
import pyarrow as pa
import pytest

from nextscale.infra.outputs.catalogue import CATALOGUE, Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.outputs.splits import TRAIN, VALIDATION
from nextscale.jobs.tokenize.tokenizer.dataset import find_first_images, hold_out_table, to_buckets
from nextscale.jobs.tokenize.tokenizer.image_table import ImageTable
from nextscale.model.scales import table14


def publish(folder, ids, splits):
    columns = {"sample_id": ids, "split": pa.array(splits, pa.string()), "width": 32 + ids % 99}
    same = {"format": "png", "unit": "0", "offset": 512, "bytes": 9, "height": 64}
    same |= {"sha256": "f" * 64} | dict.fromkeys(("text", "source", "topic", "truth"), "")
    output = Output(str(folder))
    entry = output.publish_table(
        CATALOGUE, pa.table(columns | {key: [one] * len(ids) for key, one in same.items()})
    )
    output.commit(
        Manifest(asset="t2i/captioned", partition=None, fingerprint="", files=[entry], counts=Counts())
    )
    return output.uri


@pytest.mark.parametrize("validation", [0, 300])
def test_the_subset_has_the_held_out_and_first_training_images_of_the_whole(tmp_path, validation):
    ids = np.random.default_rng(0).integers(2**64, size=30_000, dtype=np.uint64)
    splits = [VALIDATION] * validation + [TRAIN if validation else None] * (len(ids) - validation)
    folders = [publish(tmp_path / str(drop), ids[drop::3], splits[drop::3]) for drop in range(3)]
    held_out = sorted(ids[: validation or None].tolist())[:256]
    training = sorted(set(ids[validation:].tolist()) - set(held_out))[:500]

    def choose(images):
        return [[images[one].sample_id for one in numbers[:500]] for numbers in hold_out_table(images)]

    subset = find_first_images(folders, 500)
    assert choose(subset) == choose(ImageTable(folders)) == [training, held_out]
    assert len(subset) == 12_800 + validation
    assert choose(ImageTable(folders, 200)) != [training, held_out]
    ours, plain = (
        [one.numbers.tolist() for one in to_buckets(refs, [7, *range(30)], table14(12, 16), 4)]
        for refs in (subset, subset[:30])
    )
    assert ours == plain
