"""`nextscale plan`: sizes of sources, FLOPs, hours and money. A benchmark checks how near its times are."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import pytest
import torch
from PIL import Image
from tests.published import DINOV2
from tests.shipped_recipes import ALL_FAMILIES
from tests.unfitted import draft

from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.jobs.plan.estimate.gpu_cards import parse_card
from nextscale.jobs.plan.estimate.hours import Cluster, assume_tflops, estimate
from nextscale.jobs.plan.estimate.networks import Pass, counted, encoder_pass
from nextscale.jobs.plan.estimate.rates import Observed, Rate, Rates, SerialRate, read_rates
from nextscale.jobs.plan.estimate.settings import Records
from nextscale.jobs.plan.estimate.sources import survey
from nextscale.jobs.plan.estimate.work import Step, Work
from nextscale.pipelines.cli.formatting.plan_detail import PAPER_TOKENS
from nextscale.pipelines.cli.plan import plan
from nextscale.pipelines.workspace.work_estimate import recipe_work

STEP = Step("a", "train.run", (), None, (), False, False, False, 0)
RATES = Rates(workers_start=20, jobs={"train.run": Rate(start=10, per_record=0.01, per_megapixel=0.1)})


def surveyed(family: str, source: str) -> Records:
    return survey(draft("unused", "demo", [f"sources.{family}={source}"]).recipe, family)


def test_a_mix_is_weighted_by_its_records_and_damaged_ones_have_no_size(tmp_path: Path) -> None:
    for number in range(9):
        Image.new("RGB", (1000, 500)).save(tmp_path / f"{number}.jpg")
    (tmp_path / "0.png").write_bytes(b"no picture")
    parts = f"a: {{kind: folder, uri: {tmp_path}}}, b: {{kind: scenes, count: 30, size: 100}}"
    found = surveyed("t2i", f"{{kind: mix, parts: {{{parts}}}}}")
    assert (found.count, found.shards) == (40, 2)
    assert found.megapixels == pytest.approx((10 * 0.5 + 30 * 0.01) / 40)


def test_a_few_large_files_count_although_the_sample_misses_them(tmp_path):
    for number in range(40):
        Image.new("RGB", (64, 64)).save(path := tmp_path / f"{number:02}.jpg")
    path.write_bytes(path.read_bytes() + bytes(4_000_000))
    assert surveyed("t2i", f"{{kind: folder, uri: {tmp_path}}}").kilobytes == pytest.approx(100, rel=0.02)


def test_files_that_do_not_say_their_records_count_by_their_bytes(tmp_path: Path) -> None:
    for lines in (0, 10, 200, 3000):
        (tmp_path / f"{lines}.jsonl").write_text((json.dumps({"text": "a red circle"}) + "\n") * lines)
    assert surveyed("text", f"{{kind: jsonl, uri: {tmp_path}}}").count == pytest.approx(3210, abs=1)


def test_a_missing_source_is_named(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="no such folder"):
        surveyed("t2i", f"{{kind: folder, uri: {tmp_path}/none}}")


@pytest.mark.chaos
def test_a_picture_that_is_only_read_counts_as_the_model_reads_it() -> None:
    def flops(family: str, mode: str) -> float:
        stage = "{sft: {level: demo, epochs: 1, learning_rate: 1, packing: {max_tokens: 640}}}"
        changes = [f"stages={stage}", f"stages.sft.mixture={{{family}: 1}}", f"model.context_mode={mode}"]
        few = [
            "evaluation.stages=[]",
            "sources.video.count=1",
            "sources.t2i.count=8",
            "sources.edit.count=8",
            "sources.subject.count=8",
        ]
        works = recipe_work(draft("unused", "demo", [*few, *changes]).recipe, Rates())
        return next(sum(n * one.flops for n, one in w.passes) for w in works if w.step.key == "training/sft")

    assert flops("edit", "final") < 0.85 * flops("edit", "native")
    assert flops("t2i", "final") == flops("t2i", "native")


def test_a_local_model_answers_on_the_cores_unless_there_are_gpus() -> None:
    asks = ["vlm={kind: transformers, model: we/model}", "curation.t2i.captions.by=vlm"]
    recipe = draft("unused", "demo", asks).recipe
    captioned = next(asset for asset in job_assets(recipe) if asset.key == "t2i/captioned")
    work = Work(replace(STEP, settings=captioned.settings(recipe, None), gpus=None), answers=3600)
    on_cores, on_gpu = (estimate(work, Cluster(2, gpus), RATES) for gpus in (0, 1))
    assert (on_cores.gpu_hours, round(on_cores.cpu_hours)) == (0, 5)
    assert (on_gpu.gpu_hours, round(on_gpu.cpu_hours)) == (0.1, 0)


def test_flops_of_a_network_too_large_to_allocate() -> None:
    def build():
        layer, x = torch.nn.Linear(10**6, 10**6, bias=False), torch.ones(5, 10**6, requires_grad=True)
        return layer, lambda: layer(x).sum()

    assert counted(build).flops == 6 * 5 * 10**12


@pytest.mark.parametrize(("cpus", "seconds"), [(1, 3610), (4, 910), (8, 460), (1000, 460)])
def test_cores_help_until_each_shard_has_one(cpus: int, seconds: int) -> None:
    work = Work(STEP, records=260_000, megapixels=10_000, workers=8)
    found = estimate(work, Cluster(cpus, gpus=8, cpu_price=3600), RATES)
    assert (found.seconds, found.money, found.gpu_hours) == pytest.approx((seconds, 3610, 0))


@pytest.mark.parametrize(("runs", "seconds"), [(1, 3000), (10, 300), (500, 30)])
def test_drops_wait_for_each_other_unless_several_run_at_once(runs: int, seconds: int) -> None:
    work = Work(STEP, records=1_600_000, jobs=100, workers=8)
    assert estimate(work, Cluster(10_000, runs=runs), RATES).seconds == pytest.approx(seconds)


def test_writing_takes_at_least_as_long_as_the_disk_needs():
    work = Work(STEP, bytes=6e11, scratch_bytes=4e11, workers=1000)
    slow, fast = (estimate(work, Cluster(1000, write_speed=speed), RATES) for speed in (100, 1e9))
    assert (slow.seconds, slow.limit, round(fast.seconds)) == (10_010, "writing", 10)


def test_drops_are_filtered_side_by_side_only_on_workers():
    rates = Rates(jobs={"train.run": Rate(per_record=0.01, serial=0.01)})
    work = Work(replace(STEP, only_decides=True), records=1_000_000, jobs=50)
    on_workers, in_turn = (
        estimate(work, Cluster(96, runs=48, min_records_on_worker=least), rates) for least in (10_000, 30_000)
    )
    assert (on_workers.seconds, in_turn.seconds) == pytest.approx((10_000 / 48, 10_000))
    assert in_turn.limit == "driver"


@pytest.mark.parametrize(("kind", "serial"), [("local", 4000), ("ray_jobs", 1050), ("ray_address", 80)])
def test_only_the_work_that_stays_in_the_commands_process_is_serial(kind, serial):
    rates = Rates(jobs={"train.run": Rate()}, large_drops={"train.run": SerialRate(job=0.003, checks=0.001)})
    work = Work(replace(STEP, by_drop=True), records=1_000_000, jobs=50, workers=8)
    cluster = Cluster(1000, runs=50, min_records_on_worker=10_000, kind=kind)
    assert estimate(work, cluster, rates).serial_seconds == pytest.approx(serial)


def test_a_measured_rate_replaces_the_estimate_only_on_the_same_kind_of_device():
    def hours(measured_on_gpu, gpus, is_same_card=True):
        step = replace(STEP, gpus=None, observed=Observed(core_seconds=2, gpu_seconds=measured_on_gpu))
        work = Work(step, inputs=3600, passes=((3600, Pass(1e6)),))
        found = estimate(
            work, Cluster(4, gpus, has_measured_gpus=is_same_card), Rates(jobs={"train.run": Rate()})
        )
        return round(found.cpu_hours), round(found.gpu_hours)

    assert [hours(0, 0), hours(3, 1), hours(0, 1), hours(3, 0)] == [(2, 0), (2, 3), (0, 0), (0, 0)]
    assert hours(3, 1, is_same_card=False) == (0, 0)


@pytest.fixture(scope="module")
def photo_plans(tmp_path_factory):
    """The CPU hours of each asset of `one-node`, for small photos and for those of a phone."""
    rates, found = read_rates(), []
    for size in ("kilobytes: 10, megapixels: 0.02", "kilobytes: 3000, megapixels: 12"):
        settings = [f"expected.t2i={{count: 2e5, {size}}}"]
        recipe = draft(str(tmp_path_factory.mktemp("home")), "one-node", settings).recipe
        works = (one for one in recipe_work(recipe, rates) if one.step.job.startswith("curate.t2i."))
        found.append([(one.step, estimate(one, Cluster(96, 8), rates).cpu_hours) for one in works])
    return found


@pytest.mark.integration
@pytest.mark.core
def test_only_steps_that_read_images_take_longer_for_larger_ones(photo_plans):
    small, large = photo_plans
    growth = {step.key: (step.only_decides, b / a) for (step, a), (_, b) in zip(small, large, strict=True)}
    assert growth["t2i/topics"] == (True, 1)
    assert all(factor == 1 if only_decides else factor > 1.5 for only_decides, factor in growth.values())


def test_more_machines_do_not_shorten_the_serial_work():
    work = Work(replace(STEP, by_drop=True), records=1_600_000, jobs=100, workers=8)
    small, large = (estimate(work, Cluster(cpus, runs=500), RATES) for cpus in (8, 10_000))
    assert small.seconds > 10 * large.seconds
    assert small.serial_seconds == large.serial_seconds == large.seconds == pytest.approx(132)
    in_order = estimate(replace(work, in_order=True, workers=1), Cluster(10_000, runs=500), RATES)
    assert in_order.serial_seconds == in_order.seconds == pytest.approx(17_000)


@pytest.mark.chaos
def test_the_search_for_copies_grows_with_the_data_and_takes_drops_in_order() -> None:
    def seconds(count: float, by_embedding: bool = True, runs: int = 1) -> float:
        curation = (
            f"{{embedding: {{}}, selection: {{min_similarity: auto}}, similar_across_drops: {by_embedding}}}"
        )
        recipe = draft(None, "paper-7b", [f"curation.t2i={curation}", f"expected.t2i.count={count}"]).recipe
        work = next(one for one in recipe_work(recipe, Rates()) if one.step.key == "t2i/deduplicated")
        return estimate(work, Cluster(cpus=64, runs=runs), Rates(jobs={work.step.job: Rate()})).seconds

    assert seconds(2e9, runs=8) == pytest.approx(10 * seconds(2e8))
    assert 0 < seconds(2e9, by_embedding=False) < seconds(2e9)


def test_a_training_takes_the_gpus_that_it_names() -> None:
    work = Work(replace(STEP, gpus=1), passes=((3600, Pass(8e14)),), workers=4, is_training=True)
    found = estimate(work, Cluster(64, gpus=16, tflops=100, gpu_price=2), RATES)
    assert (found.gpu_hours, found.money, found.seconds) == pytest.approx((8, 16, 7230))
    for gpus in (0, 3):
        with pytest.raises(UserError, match=f"needs GPUs: 4, but the cluster has {gpus}"):
            estimate(work, Cluster(64, gpus), RATES)


@pytest.mark.integration
def test_the_papers_recipe_needs_no_data_and_writes_nothing(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    small_tokenizer = ["tokenizer.preset=tiny", "tokenizer.level='256'"]
    plan("paper-7b", small_tokenizer, str(tmp_path), as_json=True)
    found = json.loads(capsys.readouterr().out)
    rows = {row["asset"]: row for row in found["assets"]}
    assert {name: rows[name]["tokens"] for name in PAPER_TOKENS} == pytest.approx(PAPER_TOKENS)
    # The rule of thumb: 6 FLOPs per weight and token, 8 with checkpointing; 7.2B weights are no embeddings.
    # That of alignment is chosen for the card.
    for name in ("training/alignment", "training/pretrain_256"):
        hours = 8 * 7.2e9 * PAPER_TOKENS[name] / 400e12 / 3600
        assert rows[name]["gpu_hours"] == pytest.approx(hours, rel=0.03)
    assert not [line for line in found["warnings"] if "no stage trains" in line]
    plan(
        "paper-7b",
        [*small_tokenizer, "stages.reasoning.mixture={t2i: 1}"],
        str(tmp_path),
        gpu_price=2,
        verbose=True,
    )
    shown = capsys.readouterr().out
    assert "warning: thinking is curated, but no stage trains on it" in shown
    assert all(words in shown for words in ("1,024 GPUs", "assumed; see --tflops", "2,517", "money"))
    assert not list(tmp_path.iterdir())


def test_a_published_encoder_is_planned_in_its_own_size(published):
    # DINOv2's ViT-S/14 has 21M weights in its layers, and sees 256 patches.
    assert encoder_pass(published(DINOV2)).flops == pytest.approx(2 * 21e6 * 256, rel=0.2)
    assert encoder_pass("./nowhere") is None


@pytest.mark.parametrize(("card", "peak"), [("T4", 65), ("A100-80", 312), ("24", 989)])
def test_a_card_is_assumed_to_reach_two_fifths_of_its_peak_in_its_own_precision(card, peak):
    assert assume_tflops(parse_card(card, "--card")) == pytest.approx(0.4 * peak, rel=0.02)


@pytest.mark.integration
def test_sampling_in_passes_adds_forward_calls_to_each_image():
    def generation(passes):
        sources = [f"sources.{family}.count=1" for family in ("t2i", "edit", "video")]
        works = recipe_work(
            draft("unused", ALL_FAMILIES, [*sources, f"model.passes={passes}"]).recipe, Rates()
        )
        return next(work for work in works if work.step.job == "evaluate.run")

    plain, work = generation(1), generation(16)
    *others, (calls, call) = work.passes
    assert len(others) == len(plain.passes)
    assert calls / work.records == (1 + 2 + 2 + 4 + 4 + 8) - 6  # The scales have sides 1, 2, 3, 4, 6 and 8.
    assert call.core_seconds > 0
