"""Workers keep their models across drops, read while their networks work, and may reduce large JPEGs."""

import shutil
import threading
from functools import partial

import numpy as np
import pytest
import torch
from curate.t2i.hostile import encode, photo
from curate.test_builtin_scores import redness
from PIL import ExifTags, Image
from tests.jobs.support import publish_tokenizer
from tests.jobs.tokenize.extract.curated import SETTINGS, document, of_family, publish
from tests.waiting import wait_until
from tiny_encoders import publish_encoder

from nextscale.infra.config.inference import Inference
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import Output, read_table
from nextscale.jobs.common.media.images import decode_covering, get_full_size
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.common.runtime.loaded_models import switch_stage
from nextscale.jobs.curate.originals import plan_units
from nextscale.jobs.curate.pictures.embed import EmbedWorker
from nextscale.jobs.curate.pictures.measures import RATED
from nextscale.jobs.curate.pictures.settings import Embedding, EmbedSettings, TransformersEmbedder
from nextscale.jobs.curate.scores.classifier import Classifier
from nextscale.jobs.curate.scores.run import Caller
from nextscale.jobs.curate.scores.settings import PerRecord, PerRecordSettings
from nextscale.jobs.curate.t2i.main_subject.locate import LocateWorker
from nextscale.jobs.curate.t2i.settings import LocateSettings
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.settings import FolderSource
from nextscale.jobs.tokenize.extract.codes import to_pixels
from nextscale.jobs.tokenize.extract.plan import Plan, tar_units
from nextscale.jobs.tokenize.extract.unit import Extractor, load_encoder
from nextscale.jobs.tokenize.tokenizer.dataset import Batch, PictureRef, Pictures


@pytest.fixture(autouse=True)
def _leave_no_worker_state():
    threads = torch.get_num_threads()
    yield
    switch_stage(None)
    torch.set_num_threads(threads)


class Drop:
    """A folder of JPEGs as one unit, with a tiny DINOv2. Each method runs a new worker on the unit."""

    def __init__(self, folder, images):
        (folder / "images").mkdir()
        self.folder, self.source = folder, FolderSource(uri=str(folder / "images"))
        self.model, rows = str(folder / "model"), []
        publish_encoder(folder / "model", "dinov2")
        for number, image in enumerate(images):
            image.save(file := folder / f"images/a{'-1' * number}.jpg")  # Names sort unlike their stems.
            row = {"source": file.name, "sha256": storage.sha256(str(file)), "bytes": file.stat().st_size}
            rows.append(dict.fromkeys((*RATED, "sample_id", "width", "height"), 1) | row)
        (shard,) = list_shards("t2i", self.source)
        (self.unit,) = plan_units([row | {"shard": shard.name} for row in rows], [shard])

    def embed(self, cache=None, **inference):
        embedding = Embedding(encoder=TransformersEmbedder(model=self.model))
        spec = self._spec(EmbedSettings, inference, embedding=embedding)
        return self._run(EmbedWorker(Output(spec.output), spec.settings, [], cache, spec))

    def locate(self, **inference):
        return self._run(
            LocateWorker(self._spec(LocateSettings, inference, encoder=self.model, min_side=1), None)
        )

    def score(self, **plugin):
        return self._run(Caller(self._spec(PerRecordSettings, {}, plugin=PerRecord(**plugin))))

    def _spec(self, kind, inference, **values):
        settings = kind.model_construct(source=self.source, max_pixels=10**7, **values)
        given = {"output": str(self.folder), "settings": settings, "inference": Inference(**inference)}
        return JobSpec(asset="t2i/score_mine", fingerprint="f", **given)

    def _run(self, worker):
        return read_table(f"{self.folder}/{worker(self.unit).files[0].path}").to_pylist()


def require_kept_for_one_stage(run, weights):
    switch_stage("a stage")
    first = run()
    shutil.rmtree(weights)
    assert run() == first
    switch_stage("another stage")
    with pytest.raises(UserError):
        run()


@pytest.mark.parametrize("stage", [Drop.embed, Drop.locate])
def test_a_later_drop_needs_no_weights(tmp_path, stage):
    drop = Drop(tmp_path, [photo(0)])
    require_kept_for_one_stage(partial(stage, drop), drop.model)


def test_a_later_drop_needs_no_image_tokenizer(tmp_path):
    (unit,) = tar_units([publish(tmp_path / "curated", {"a": [of_family("t2i", 0)]})])
    tokenizer = publish_tokenizer(tmp_path / "tokenizer")
    plans = (Plan(Output(str(tmp_path / name)), tokenizer, "hash", SETTINGS, 0, name) for name in "abc")
    require_kept_for_one_stage(lambda: Extractor(next(plans))(unit), tokenizer)


def test_a_plugin_keeps_its_process_until_its_code_changes(tmp_path):
    drop, file = Drop(tmp_path, [photo(0)]), tmp_path / "mine.py"
    switch_stage("a stage")
    found = []
    for sign in "++-":
        file.write_text(f"import os\ndef score(images): return [{sign}os.getpid()]")
        found.append(drop.score(target=f"{file}:score")[0]["mine"])
    assert found[0] == found[1] > 0 > found[2]


def test_a_classifier_on_a_gpu_gets_prepared_images_and_gives_the_same_scores(tmp_path, monkeypatch):
    drop, model, kinds = Drop(tmp_path, [photo(0), photo(1), photo(2, 90, 40)]), redness(tmp_path / "red"), []

    class HostOnCpu:
        def __init__(self, plugin):
            self.parameters = lambda: ["images", "others"]
            self._classify = Classifier(**plugin.options, device="cpu")

        def each(self, images, check, keywords):
            kinds.append(isinstance(images[0], Image.Image))
            return self._classify(images, **keywords)

    monkeypatch.setattr("nextscale.jobs.curate.scores.run.Host", HostOnCpu)
    score = partial(drop.score, target="builtin:unsafe", options={"model": model, "forbidden": ["red"]})
    assert score(gpus=1) == score(gpus=0)
    assert kinds == [False, True]


def test_the_network_starts_before_the_unit_is_read_and_the_cache_still_serves(tmp_path, monkeypatch):
    drop, started = Drop(tmp_path, map(photo, range(5))), threading.Event()
    read_bytes, over = storage.read_bytes, Runner.over

    def read(uri):
        if uri.endswith("-1" * 4 + ".jpg"):
            wait_until(started.is_set, "the first batch")
        return read_bytes(uri)

    monkeypatch.setattr(storage, "read_bytes", read)
    monkeypatch.setattr(Runner, "over", lambda *given: started.set() or over(*given))
    embed = partial(drop.embed, (str(tmp_path / "cache"), "encoder"), batch_size=1)
    first = embed()
    shutil.rmtree(drop.model)
    assert embed() == first
    with pytest.raises(UserError):
        embed(reduced_decoding=False)


@pytest.mark.parametrize(
    ("size", "kind", "side", "decoded"),
    [
        ((2001, 1200), "JPEG", 300, (300, 501)),
        ((2001, 1200), "JPEG", 301, (600, 1001)),
        ((2001, 1200), "JPEG", 1300, (1200, 2001)),
        ((2001, 1200), "JPEG", None, (1200, 2001)),
        ((2001, 1200), "PNG", 300, (1200, 2001)),
        ((2000, 1000), "JPEG", 100, (1000, 2000)),
    ],
)
def test_only_a_large_jpeg_is_reduced_and_it_is_upright(tmp_path, size, kind, side, decoded):
    exif = Image.Exif()
    exif[ExifTags.Base.Orientation] = 6
    Image.new("L", size).save(tmp_path / "image", kind, exif=exif)
    image = decode_covering((tmp_path / "image").read_bytes(), side)
    assert (image.size, get_full_size(image)) == (decoded, size[::-1])


@pytest.mark.parametrize("stage", [Drop.embed, Drop.locate])
def test_reduced_decoding_changes_a_large_photo_slightly_and_keeps_its_coordinates(tmp_path, stage):
    drop = Drop(tmp_path, [photo(0).resize((1801, 1200)), photo(1)])
    (full, small), (reduced, same) = stage(drop, reduced_decoding=False), stage(drop)
    assert small == same
    one_D, other_D = (np.frombuffer(row["embedding"], "<f2") for row in (full, reduced))
    assert 0 < np.abs(one_D - other_D).max() < 0.02
    assert reduced | {"embedding": 0} == pytest.approx(full | {"embedding": 0}, abs=0.02)


def test_extraction_and_the_fit_of_a_codebook_reduce_a_photo_to_the_same_pixels(tmp_path, monkeypatch):
    (file := tmp_path / "photo").write_bytes(data := encode(photo(0).resize((1801, 1200)), "JPEG"))
    images = Pictures([PictureRef(0, "photo", str(file), 0, len(data), 1801, 1200)])
    tokenizer, seen = publish_tokenizer(tmp_path / "tokenizer"), []
    for reduces in (None, True):
        inference = Inference(reduced_decoding=reduces)
        encoder = load_encoder(Plan(Output(str(tmp_path)), tokenizer, "hash", SETTINGS, 0, "a", inference))
        monkeypatch.setattr(
            encoder.pictures, "encode", lambda batch, _: seen.extend(batch) or [(OSError(), 1)]
        )
        encoder.encode([document("t2i", "a photo", data)])
        fitted_13HW = images.batch(Batch(seen[-1].schedule, [0]), bool(reduces))
        assert torch.allclose(fitted_13HW, to_pixels([seen[-1].pixels_HW3], "cpu"), atol=1e-5)
    assert 0 < np.abs(seen[0].pixels_HW3.astype(int) - seen[1].pixels_HW3).mean() < 2
