"""Extraction on the pretend GPU: views are quantised in batches, and each image is encoded once."""

import copy
from dataclasses import replace

import numpy as np
import pytest
import torch
from tests.autoencoders import save_autoencoder
from tests.model.pretend_gpu import pretend_gpu
from tests.published import SD_VAE

from nextscale.infra.config.inference import Inference
from nextscale.infra.hardware.out_of_memory import OutOfMemoryError
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.plan.estimate.activations import tokenizer_inference_bytes
from nextscale.jobs.tokenize.extract import views
from nextscale.jobs.tokenize.extract.codes import PictureEncoder, bucketed, estimate_image_bytes, to_pixels
from nextscale.jobs.tokenize.extract.prepare import Picture
from nextscale.jobs.tokenize.extract.settings import Views
from nextscale.jobs.tokenize.tokenizer.latents import cache_latents
from nextscale.model.scales import square
from nextscale.model.tokenizer import Correction, ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.autoencoder import config_for
from nextscale.model.tokenizer.codebook import initialize_codebook
from nextscale.model.tokenizer.tokenizer import draw_ranks

pytestmark = pytest.mark.integration

SCHEDULE, VIEWS = square([1, 2, 4], cell=8), Views(count=5, crop=2 / 3)
CORRECTION = Correction(probability=0.7, share=0.5, top_k=4)
PIXELS = np.random.default_rng(0).integers(256, size=(6, 48, 48, 3), dtype=np.uint8)
IMAGES = [Picture(SCHEDULE, pixels, predicted=True, views=VIEWS) for pixels in PIXELS]


@pytest.fixture(scope="module")
def tokenizer(tmp_path_factory):
    save_autoencoder(folder := tmp_path_factory.mktemp("autoencoder"), layers_per_block=1)
    made = ImageTokenizer(config_for(str(folder), 32)).eval()
    initialize_codebook(made, to_pixels(PIXELS[:, :32, :32], "cpu"), SCHEDULE, torch.Generator(), damped=True)
    return made


class Job:
    """An extraction worker on the GPU, which notes the sizes of the batches that reach its networks."""

    def __init__(self, tokenizer, cache=None, size=4, precision="fp32"):
        self.tokenizer, self.encoded, self.quantised = copy.deepcopy(tokenizer), [], []
        for module, sizes in (("pixel_encoder", self.encoded), ("quantizer", self.quantised)):
            self.tokenizer.get_submodule(module).register_forward_hook(
                lambda _module, args, _result, sizes=sizes: sizes.append(len(args[0]))
            )
        cache_latents(self.tokenizer, cache and str(cache))
        runner = Runner("cuda", Inference(precision=precision))
        self._encoder = PictureEncoder(self.tokenizer, CORRECTION, "cuda", lambda _: size, runner)

    def encode(self, *numbers, predicted=True):
        images = [replace(IMAGES[number], predicted=predicted) for number in numbers]
        return [
            np.stack([one.targets, one.inputs]).tolist() for one, _ in self._encoder.encode(images, numbers)
        ]


def test_all_views_of_a_batch_are_quantised_together_and_get_the_codes_of_the_cpu(tokenizer):
    on_cpu = PictureEncoder(tokenizer, CORRECTION, "cpu", lambda _: 4).encode(IMAGES[:3], range(3))
    with pretend_gpu():
        job = Job(tokenizer)
        codes = job.encode(0, 1, 2)
    assert (job.encoded, job.quantised) == ([4, 4], [4 * VIEWS.count])
    assert codes == [np.stack([one.targets, one.inputs]).tolist() for one, _ in on_cpu]
    assert any(targets != inputs for targets, inputs in codes)
    assert codes[0] != codes[1]


def test_a_larger_batch_needs_no_more_operators_or_waits(tokenizer):
    def count(size):
        with pretend_gpu() as gpu:
            Job(tokenizer, size=size).encode(*range(size))
        return gpu.operators, gpu.waits

    assert count(6) == count(2)


def test_the_crops_that_are_quantised_together_are_limited(tokenizer, monkeypatch):
    with pretend_gpu():
        expected = Job(tokenizer).encode(0, 1, 2, 3)
        for images, batches in ((3, [15, 5]), (0, [5, 5, 5, 5])):
            monkeypatch.setattr(views, "GPU_CROP_VALUES", images * VIEWS.count * 4 * 4 * 4)
            job = Job(tokenizer)
            assert (job.encode(0, 1, 2, 3), job.quantised) == (expected, batches)


def test_a_batch_is_halved_if_the_quantiser_runs_out_of_memory(tokenizer, tmp_path):
    def allocate_per_crop(_module, args):
        torch.empty(len(args[0]) << 20, dtype=torch.uint8, device="cuda")

    with pretend_gpu(memory=15 << 20):
        job = Job(tokenizer, tmp_path)
        job.tokenizer.quantizer.register_forward_pre_hook(allocate_per_crop)
        assert job.encode(0, 1, 2, 3) == [
            *(small := Job(tokenizer, size=2)).encode(0, 1),
            *small.encode(2, 3),
        ]
    assert job.quantised == [10, 10]


@pytest.mark.parametrize("schedule", [[1, 2, 3, 4, 6, 8, 16], [1, 2, 3, 4, 6, 8, 16, 32]])
@pytest.mark.parametrize("count", [61, 64])
def test_a_tar_of_photos_is_padded_by_at_most_a_tenth_and_all_batches_have_one_size(
    tokenizer, schedule, count
):
    photos = [replace(IMAGES[0], schedule=square(schedule, cell=8))] * count
    with pretend_gpu():
        size = PictureEncoder(copy.deepcopy(tokenizer), CORRECTION, "cuda").size(photos[0].schedule)
        job = Job(tokenizer, size=size)
        job.encode(0)
    assert job.encoded == [size, size]
    assert size >= 16
    assert count >= 0.9 * size * len(list(bucketed(photos, lambda _: size)))


def test_the_default_batch_follows_the_free_memory_and_the_workers_fraction_of_the_gpu(tokenizer):
    schedule = square([1, 32], cell=8)
    image_bytes = estimate_image_bytes(tokenizer.config, schedule)

    def choose_size(images, taken=0, cached=0, fraction=1.0, views=None, size=None):
        with pretend_gpu(memory=images * image_bytes):
            held = torch.empty(taken * image_bytes, dtype=torch.uint8, device="cuda")
            torch.empty(cached * image_bytes, dtype=torch.uint8, device="cuda")
            runner = Runner.capped("tokens", "cuda", fraction, Inference())
            encoder = PictureEncoder(copy.deepcopy(tokenizer), CORRECTION, "cuda", size, runner, views)
            chosen = encoder.size(schedule)
            del held
            assert encoder.size(schedule) == chosen  # Another size would round differently.
        return chosen

    assert [choose_size(images) for images in (1000, 24, 12, 6, 1)] == [16, 16, 8, 4, 1]
    assert (choose_size(24, taken=18), choose_size(24, cached=18)) == (4, 16)
    assert (choose_size(24, fraction=0.5), choose_size(24, views=VIEWS)) == (8, 8)
    assert choose_size(6, size=lambda _: 23) == 23


def test_a_large_card_takes_more_squares_and_more_tokens_unless_the_recipe_limits_them(tokenizer):
    def choose_sizes(gib, fraction=1.0, limit=None):
        large = square([1, 64], cell=8)
        schedules = (SCHEDULE, replace(SCHEDULE, grids=((1, 1), (2, 4))), large)
        with pretend_gpu(memory=gib << 30):
            runner = Runner.capped("tokens", "cuda", fraction, Inference(batch_size=limit))
            return list(
                map(
                    PictureEncoder(copy.deepcopy(tokenizer), CORRECTION, "cuda", None, runner).size, schedules
                )
            )

    assert [choose_sizes(gib) for gib in (24, 40, 140)] == [[16, 16, 4], [32, 16, 8], [32, 16, 16]]
    assert (choose_sizes(80, fraction=0.25), choose_sizes(140, limit=8)) == ([16, 16, 4], [8, 8, 8])


def test_the_memory_of_an_image_is_slightly_overestimated(published):
    for config in (config_for(published(SD_VAE)), TokenizerConfig.preset("tiny")):
        schedule = square([1, 16], config.stride)
        one, none = (tokenizer_inference_bytes("encode", config, schedule, images) for images in (1, 0))
        assert 1 <= estimate_image_bytes(config, schedule) / (one - none) < 1.2


def test_default_batches_are_halved_down_to_one_image_and_then_name_what_to_change(tokenizer):
    sizes, own = [], copy.deepcopy(tokenizer)

    def run_out_of_memory(_module, args):
        sizes.append(len(args[0]))
        torch.empty(1 << 25, dtype=torch.uint8, device="cuda")

    own.pixel_encoder.register_forward_pre_hook(run_out_of_memory)
    with pretend_gpu(memory=1 << 24), pytest.raises(OutOfMemoryError, match=r"^tokens\.device: .* to cpu"):
        PictureEncoder(own, CORRECTION, "cuda").encode(IMAGES[:1], [0])
    assert sizes == [16, 8, 4, 2, 1]


@pytest.mark.parametrize("precision", ["bf16", "fp32"])
def test_another_family_reuses_the_latents_in_other_batches(tokenizer, tmp_path, precision):
    with pretend_gpu():
        first, second, uncached = (Job(tokenizer, one, 4, precision) for one in (tmp_path, tmp_path, None))
        first.encode(0, 1, 2, 3)
        first.encode(4)
        assert second.encode(4, 2, 0, predicted=False) == uncached.encode(4, 2, 0, predicted=False)
        assert (second.encoded, uncached.encoded) == ([], [4, 4])
        # A batch with one new image is encoded at its full size, so that it rounds as without a cache.
        assert second.encode(0, 5) == uncached.encode(0, 5)
        assert second.encoded == [4, 4]


def test_latents_are_not_shared_with_anything_that_rounds_differently(tokenizer, tmp_path):
    def is_reused(card=None, tokenizer=tokenizer, **settings):
        with pretend_gpu(**card or {}):
            job = Job(tokenizer, tmp_path, **{"size": 1} | settings)
            job.encode(0)
        return not job.encoded

    changed = copy.deepcopy(tokenizer)
    cache_latents(on_cpu := copy.deepcopy(tokenizer), str(tmp_path))
    PictureEncoder(on_cpu, CORRECTION, "cpu").encode(IMAGES[:1], [0])
    next(changed.pixel_encoder.parameters()).data.neg_()
    assert [is_reused(), is_reused()] == [False, True]
    others = [{"card": {"name": "Tesla T4"}}, {"precision": "bf16"}, {"size": 2}, {"tokenizer": changed}]
    assert not any(is_reused(**one) for one in others)


def test_images_that_differ_by_less_than_a_grey_level_have_their_own_entries(tokenizer, tmp_path):
    with pretend_gpu(), torch.no_grad():
        job, pixels = Job(tokenizer, tmp_path), to_pixels(PIXELS[:1], "cuda")
        for one in (pixels, pixels + 1e-3, pixels, pixels + 1e-3):
            job.tokenizer.features(one)
    assert job.encoded == [1, 1]


def test_damaged_entries_and_an_unwritable_cache_only_cost_encodings(tokenizer, tmp_path):
    with pretend_gpu():
        job = Job(tokenizer, tmp_path / "cache", size=1)
        expected = job.encode(0)
        entry = next(path for path in tmp_path.rglob("*") if path.is_file())
        entry.write_bytes(entry.read_bytes()[:100])
        assert [job.encode(0), job.encode(0)] == [expected, expected]
        assert len(job.encoded) == 3
        (tmp_path / "file").touch()
        assert Job(tokenizer, tmp_path / "file", size=1).encode(0) == expected


def test_latents_that_are_not_finite_fail_only_their_image_and_are_not_cached(tokenizer, tmp_path):
    def overflow_on_white(_module, args, latents):
        return latents / (args[0].amin(dim=(1, 2, 3), keepdim=True) < 1)

    white = replace(IMAGES[0], pixels_HW3=np.full_like(PIXELS[0], 255))
    with pretend_gpu():
        own = copy.deepcopy(tokenizer)
        own.pixel_encoder.encoder.register_forward_hook(overflow_on_white)
        cache_latents(own, str(tmp_path))
        (good, _), (bad, _) = PictureEncoder(own, CORRECTION, "cuda", lambda _: 2).encode(
            [IMAGES[0], white], [0, 1]
        )
    assert (good.targets.shape, str(bad)) == ((5, 21), "the autoencoder's latents are not finite")
    assert sum(path.is_file() for path in tmp_path.rglob("*")) == 2


def test_a_gpu_does_not_use_a_cache_in_a_bucket(tokenizer):
    with pretend_gpu():
        job = Job(tokenizer, "memory://home/cache", size=1)
        assert job.encode(0) == job.encode(0)
    assert len(job.encoded) == 4


def test_ranks_are_drawn_in_the_order_that_stored_tokens_depend_on():
    schedule, generator, expected = square([1, 3, 8, 32], cell=8), torch.Generator().manual_seed(1), []
    for _ in range(8):
        is_corrected = torch.rand(1, generator=generator) < CORRECTION.probability
        is_sampled = torch.rand(schedule.tokens, generator=generator) < CORRECTION.share
        ranks = torch.randint(CORRECTION.top_k, (schedule.tokens,), generator=generator)
        expected.append(ranks * is_corrected * is_sampled * (torch.arange(schedule.tokens) < 74))
    assert torch.equal(
        draw_ranks(schedule, CORRECTION, [generator.manual_seed(1)] * 8), torch.stack(expected)
    )
    assert {bool(ranks.any()) for ranks in expected} == {True, False}
