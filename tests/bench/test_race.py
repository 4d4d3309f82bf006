"""What the race's results rest on: its data, and its choice of sampling."""

import io
import tarfile

import numpy as np
import pytest

from bench.data.cifar_data import read


def test_the_cifar_archive_has_a_label_and_three_planes_per_image(tmp_path):
    image, path = np.random.default_rng(0).integers(256, size=(32, 32, 3), dtype=np.uint8), tmp_path / "a.tgz"
    with tarfile.open(path, "w:gz") as archive:
        for number in range(1, 6):
            data = bytes([number]) + b"".join(image[..., colour].tobytes() for colour in range(3))
            member = tarfile.TarInfo(f"cifar-10-batches-bin/data_batch_{number}.bin")
            member.size = len(data)
            archive.addfile(member, io.BytesIO(data))
    images, labels = read(path, "train")
    assert labels.tolist() == [1, 2, 3, 4, 5]
    assert (images == image).all()
    (tmp_path / "cut.tgz").write_bytes(path.read_bytes()[:1000])
    for unfit, split in ((path, "test"), (tmp_path / "cut.tgz", "train"), (tmp_path, "train")):
        with pytest.raises(SystemExit, match="Name the whole"):
            read(unfit, split)


def test_only_we_give_up_distance_for_accuracy():
    from bench.baselines import race_rules as rules  # loads diffusers, which would slow down collection

    race = rules.RACES["fashion-mnist"]
    trials = [
        {
            "sampling": {"guidance": n},
            "accuracy": accuracy,
            "frechet_dinov2": 200,
            "frechet_classifier": 20 + n,
        }
        for n, accuracy in enumerate([0.8, 0.9, 0.94, 0.99])
    ]
    names = "nextscale", "var", "unet"
    assert [rules.best_sampling(race, name, trials)["guidance"] for name in names] == [2, 1, 1]
    assert len({len(rules.samplings(race, name)) for name in names}) == 1
