"""The small projects that `make_home.py` stored, and the command line inside them."""

import hashlib
import json
import shutil
import tarfile
from functools import cache
from pathlib import Path

from nextscale.pipelines.cli.main import app

RELEASES = ("0.1.0", "0.1.1", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0")
RECIPE = ("--recipe", "recipe.yaml")
PROMPT = "a red circle"

HUB_NAME = "someone/small"
TUNED = (
    "--home=tuned",
    "--recipe=finetune",
    f"--set=model.pretrained={HUB_NAME}",
    "--set=sources.t2i.uri=./images",
    "--set=replay=null",
    "--set=stages.finetune={steps: 4, workers: 1, warmup_steps: 1, learning_rate: 1e-2, lora: {rank: 2}}",
    "--select=training/finetune",
)
FITTED = (
    "--home=fitted",
    "--recipe=folder",
    "--set=sources.t2i.uri=./images",
    "--set=curation.t2i.filters={min_side: 32, min_entropy: 0.1, min_sharpness: 1, "
    "max_border: 1, max_frame: 1}",
    "--select=t2i/captioned",
)
PHOTOS = (
    "--home=photos-home",
    "--recipe=photos",
    "--set=sources.t2i.uri=./photos",
    "--set=levels.photo.schedule=[1, 2, 4]",
    "--set=tokenizer.autoencoder=./autoencoder",
    "--set=tokenizer.sizes.codebook_size=32",
    "--set=tokenizer_evaluation.pictures=2",
    "--set=tokens={views: {count: 4, crop: 0.8}, min_psnr: 0, self_correction: {top_k: 4}}",
    "--set=model.sizes={hidden: 16, layers: 1, heads: 1, kv_heads: 1, intermediate: 16}",
    "--set=stages.pretrain.steps=4",
    "--set=stages.pretrain.checkpoint_every=2",
    "--set=stages.pretrain.packing.max_tokens=512",
    "--set=stages.pretrain.packing.held_out=0.25",
    "--set=evaluation.samples_per_prompt=1",
    "--set=metrics=null",
)
FORGOTTEN_PHOTO = "roses/15.png"
PASSES = (
    "--home=passes-home",
    *PHOTOS[1:],
    "--set=sources.t2i={kind: table, uri: ./table, columns: {image: jpg, caption: text}}",
    "--set=model.passes=4",
    "--name=first",
    "--note=trained with passes",
)
QUEUED = {"stage": "pretrain", "learning_rate": "1e-3, 3e-3", "name": "queued"}
"""The launch form of a sweep that still waits in the queue of `passes-home`."""

UNIFIED_COMMAND = "unified/arguments.json"
"""The file of a project that has the arguments with which its release ran `unified`."""
CORRECTIONS = {"train/roses/0.png": ("reject", ""), "train/tulips/1.png": ("", "a corrected tulip")}
"""The action and the new text of each corrected photo in `unified-home`."""

WEB = (
    "--home=web-home",
    *PHOTOS[1:],
    "--set=sources.t2i.uri=./web/photos",
    "--set=sources.web.uri=./web/pages",
    "--set=curation.t2i.main_subject=null",
    "--set=stages.pretrain.mixture={t2i: 1, web: 1}",
    "--set=stages.pretrain.packing.repeat_scarce=true",
    "--set=stages.pretrain.packing.min_balance=0",
    "--set=stages.pretrain.packing.oversize=alone",
)
CORRECTED_TEXT = "A corrected paragraph."
"""The new second text of `1.md` in `web-home`, which has also rejected `0.md` and purged `2.md`."""

SHARED = (
    "--home=shared-home",
    *WEB[1:],
    "--set=share_images=always",
    "--set=sources.t2i={kind: folder, uri: ./shared/photos, shard_records: 4}",
    "--set=sources.web.uri=./shared/pages",
    "--set=stages.pretrain.workers=2",
    "--set=stages.pretrain.packs_per_step=2",
    "--set=stages.pretrain.optimizer=adamw",
)

NEXTFLOW_COMMAND = "nextflow/arguments.json"
"""The file of a project that has the arguments with which its release ran `nextflow`."""
TRIAL = "stages.sft.learning_rate=0.01"
"""The setting of the model `trial` in `nextflow-home` of 0.8.0."""
LORA_TRIAL = ("--set=stages.sft.trainable=new", "--set=stages.sft.lora={rank: 2}", f"--set={TRIAL}")
"""The options of that model since 0.9.0. It trains a LoRA and the rows of the chat markers."""

WEIGHTS = Path(__file__).parents[2] / "model/weights"
SHIPPED_FILE = "nextscale.shipped"
"""The header of an empty member that stands for a file in `WEIGHTS`. It has the file's SHA-256 and path."""


@cache
def unpack_release(release, base):
    """Unpack a release's project once, and return its folder, which must not be changed."""
    with tarfile.open(Path(__file__).with_name(f"{release}.tar.xz")) as archive:
        archive.extractall(base / f"release-{release}")
        for member in (one for one in archive if SHIPPED_FILE in one.pax_headers):
            checksum, path = member.pax_headers[SHIPPED_FILE].split()
            data = (WEIGHTS / path).read_bytes()
            assert hashlib.sha256(data).hexdigest() == checksum, f"{release} needs the released {path}"
            (base / f"release-{release}" / member.name).write_bytes(data)
    return base / f"release-{release}"


def remove_layers(home):
    """Make a home look as if a release from 0.2.0 to 0.4.0 had stored its recipe."""
    for path in ("home.json", "recipes/layers.json"):
        (home / path).unlink()
    current = home / "recipes/current.yaml"
    current.write_text(current.read_text().replace("format: 3", "format: 2"))


class OldProject:
    """A copy of a release's project, as the current folder."""

    def __init__(self, release, folder, tmp_path_factory, monkeypatch, capfd):
        shutil.copytree(unpack_release(release, tmp_path_factory.getbasetemp()), folder, dirs_exist_ok=True)
        self.release, self.home, self._capfd = release, folder / "home", capfd
        self.said = ""
        monkeypatch.chdir(folder)
        monkeypatch.setenv("NEXTSCALE_HOME", str(self.home))

    def __call__(self, *arguments):
        """Run a command; return its stdout, and keep its stderr in `said`."""
        self._capfd.readouterr()
        app(args=list(map(str, arguments)), standalone_mode=False)
        out, self.said = self._capfd.readouterr()
        return out

    def json(self, *arguments):
        return json.loads(self(*arguments, "--json"))

    def run(self, *arguments):
        """Run the project's recipe; return the assets that were not reused."""
        return [one["asset"] for one in self.json("run", *RECIPE, *arguments)["assets"] if not one["reused"]]

    def status(self):
        return {one["asset"]: one for one in self.json("status")["assets"]}

    def models(self, stage):
        return [one for one in self.json("models")["models"] if one["stage"] == stage]

    def files(self):
        """Checksums of everything but Dagster's databases, which change whenever they are opened."""
        paths = (one for one in self.home.rglob("*") if one.is_file() and "dagster" not in one.parts)
        return {one: hashlib.sha256(one.read_bytes()).hexdigest() for one in paths}

    def interrupt_last_training(self):
        """Leave what a kill after the checkpoint of step 8 would have left."""
        (folder,) = (self.home / "checkpoints/pretrain").iterdir()
        for path in [
            *folder.iterdir(),
            *(folder / "checkpoints").glob("step-00000012"),
            self.home / "evals/pretrain",
        ]:
            if path.name != "checkpoints":
                shutil.rmtree(path) if path.is_dir() else path.unlink()
        return folder
