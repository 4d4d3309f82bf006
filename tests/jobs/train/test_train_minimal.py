"""`examples/train_minimal.py` trains as the pipeline does, and saves a model that loads."""

import re
import sys
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import torch
import yaml
from documents import image, text
from examples import train_minimal as minimal
from PIL import Image
from tests.model.pretend_cuda import pretend_cuda
from tests.model.pretend_gpu import pretend_gpu

import nextscale
from nextscale.jobs.common.formats.token_readers import PackReader
from nextscale.jobs.common.models.load import load_tokenizer
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.training.loop import task_of
from nextscale.jobs.common.training.process_group import ALONE
from nextscale.jobs.common.training.reporting.publish import METRICS
from nextscale.jobs.train.loader import PackLoader, PackOrder
from nextscale.jobs.train.run import train
from nextscale.model.transformer.sequence.layout import pack

PAGE = (
    (Path(__file__).parents[3] / "docs/guide/change-model.md").read_text().split("# Move it to a recipe")[1]
)
SMALL = ("--scales", "1", "2", "--tokenizer-steps=2", "--layers=1", "--heads=1", "--batch=4")


def run(*arguments):
    minimal.main(minimal.parser.parse_args([*map(str, arguments), *SMALL]))


@pytest.fixture
def images(tmp_path):
    """Red images in a folder of that name, and blue ones with captions."""
    for folder, colour in (("red", "red"), ("others", "blue")):
        (tmp_path / "images" / folder).mkdir(parents=True)
        for number in range(6):
            Image.new("RGB", (9 + number, 12), colour).save(tmp_path / f"images/{folder}/{number}.PNG")
    for number in range(6):
        (tmp_path / f"images/others/{number}.txt").write_text("blue\r\n", "utf-8-sig")
    return tmp_path / "images"


@pytest.mark.integration
def test_its_losses_are_those_of_the_recipe_on_its_page(make_spec, packs_folder, tokenizer_folder):
    recipe, steps = yaml.safe_load(re.search("```yaml(.*?)```", PAGE, re.DOTALL)[1]), 26
    stage = recipe["stages"]["pretrain"] | {"steps": steps, "checkpoint_every": steps}
    spec = make_spec("pipeline", model=Model(**recipe["model"]), **stage)
    train(ALONE, task_of(spec))
    expected = pq.read_table(f"{spec.output}/{METRICS}")["loss"].to_pylist()
    reader, tokenizer = PackReader([packs_folder]), load_tokenizer(tokenizer_folder)
    defaults, order = minimal.parser.parse_args(["in", "out"]), PackOrder(len(reader), 1, 1, spec.seed)

    def losses(rate, steps):
        torch.manual_seed(spec.seed)
        model = minimal.new_transformer(tokenizer, defaults.layers, defaults.heads)
        loader = PackLoader(reader, spec.seed, model.config, 0.1, 0.5, None)
        packs = (loader.batches(order.slots(step, 0))[0].packed for step in range(steps))
        return list(minimal.train(model, packs, steps, rate))

    assert losses(defaults.learning_rate, steps) == pytest.approx(expected, rel=1e-5)
    assert losses(1.01 * defaults.learning_rate, 10) != pytest.approx(expected[:10], rel=1e-5)


@pytest.mark.integration
def test_what_it_saves_loads_and_follows_prompts(images, tmp_path):
    run(images, tmp_path / "out", "--steps=80")
    red, blue = nextscale.load(tmp_path / "out").generate(["red", "blue"], seed=0)
    assert [np.mean(one, axis=(0, 1)).argmax() for one in (red, blue)] == [0, 2]
    assert (tmp_path / "out/samples.png").exists()
    with pytest.raises(SystemExit, match="has a model already"):
        run(images, tmp_path / "out")


@pytest.mark.integration
def test_a_reused_tokenizer_gives_the_same_model(images, tmp_path):
    run(images, tmp_path / "first", "--steps=2")
    run(images, tmp_path / "again", "--steps=2", "--tokenizer", tmp_path / "first")
    run(images, tmp_path / "other", "--steps=2", "--tokenizer", tmp_path / "first", "--seed=1")
    for part, different in (("joint", 1), ("transformer", 2)):
        assert len({one.read_bytes() for one in tmp_path.glob(f"*/{part}/*.safetensors")}) == different


@pytest.mark.parametrize("as_datasets", [False, True])
def test_it_reads_parquet(images, tmp_path, as_datasets):
    data = (images / "red/0.PNG").read_bytes()
    table = pa.table(
        {"image": [{"bytes": data, "path": "0"} if as_datasets else data], "caption": ["a red one"]}
    )
    (tmp_path / "tables/folder.png").mkdir(parents=True)
    pq.write_table(table, tmp_path / "tables/0.parquet")
    [(file, caption)] = minimal.find_images(tmp_path / "tables")
    assert (caption, minimal.read_image(file, 1).getpixel((0, 0))) == ("a red one", (255, 0, 0))


def test_bad_input_is_named(images, tmp_path):
    with pytest.raises(SystemExit, match="missing has 0 images"):
        run(tmp_path / "missing", tmp_path / "out")
    with pytest.raises(SystemExit, match="images has no tokenizer"):
        run(images, tmp_path / "out", "--tokenizer", images)
    with pytest.raises(SystemExit, match="Lower the learning rate"):
        run(images, tmp_path / "out", "--learning-rate=1e9")
    (images / "cut.png").write_bytes((images / "red/0.PNG").read_bytes()[:45])
    with pytest.raises(SystemExit, match=r"cut\.png"):
        run(images, tmp_path / "out")
    (images / "cut.txt").write_text("café", "latin-1")
    with pytest.raises(SystemExit, match=r"cut\.png: .* must be UTF-8"):
        run(images, tmp_path / "out")
    pq.write_table(pa.table({"image": [b"1"], "label": [0]}), images / "0.parquet")
    with pytest.raises(SystemExit, match=r"0\.parquet: KeyError: 'caption'"):
        run(images, tmp_path / "out")


@pytest.mark.integration
def test_its_forward_passes_stay_on_a_gpu(images, tmp_path, monkeypatch):
    devices = []
    monkeypatch.setattr(minimal, "DEVICE", "cuda")
    # The pretended GPU has no backward pass, and no memory that safetensors could write.
    monkeypatch.setattr(minimal, "update", lambda _, loss, *rest: devices.append(loss.device.type))
    monkeypatch.setattr(minimal, "save", lambda *_: sys.exit("trained"))
    with pretend_cuda(), torch.no_grad(), pytest.raises(SystemExit, match="trained"):
        run(images, tmp_path / "out", "--steps=1")
    assert devices == ["cuda"] * 3


@pytest.mark.integration
@pytest.mark.parametrize(("capability", "dtype"), [((8, 6), torch.bfloat16), ((7, 5), torch.float32)])
def test_it_trains_fp32_weights_in_the_precision_of_the_gpu(capability, dtype, tokenizer_folder, monkeypatch):
    tokenizer, seen = load_tokenizer(tokenizer_folder), []
    documents = [[text(3), image()]] * 2
    monkeypatch.setattr(minimal, "DEVICE", "cuda")
    with pretend_gpu(capability=capability):
        model = minimal.new_transformer(tokenizer, layers=1, heads=1)
        model.model.layers[0].self_attn.register_forward_hook(lambda *call: seen.extend(call[2]))
        first, second = minimal.train(model, [pack(documents, model.config)] * 2, 2, 1e-2)
        minimal.code_loss(model, documents)
    assert second < first
    assert [one.dtype for one in seen] == [dtype] * 9
    assert {weight.dtype for weight in model.parameters()} == {torch.float32}
