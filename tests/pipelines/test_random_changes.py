"""A stateful property test: random changes to a home's files, corrections and takedowns keep it right.

The steps are dealt from a shuffled deck, because hypothesis would need hundreds of trainings to cover them.
The home has photos, edits and pages, and shares even its few small images.
"""

import io
import json
import random
import re
import shutil
from dataclasses import dataclass
from itertools import count
from pathlib import Path

import pytest
from PIL import Image, ImageOps
from tests.pipelines.pages.test_pages import visit
from tests.pipelines.test_unified import call
from tests.unified_inputs import as_options

import nextscale
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.formats.curated_tars import captioned_units, iter_unit
from nextscale.jobs.common.formats.tar_reader import CuratedTar
from nextscale.jobs.common.training.reporting.run_files import measurements
from nextscale.jobs.sample_data.scenes.sample import make_sample
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.models.resolve import find_stored

pytestmark = pytest.mark.usefixtures("ray_session")

CHANGES = ("add", "edit", "edit", "edit", "rename", "swap", "remove", "reject", "rewrite", "undo", "forget")
CHANGES += ("clean", "clean", "prune", "purge", "move", *["change_edits", "change_pages"] * 2)
STAGE = {"steps": 2, "workers": 1, "packs_per_step": 2, "warmup_steps": 1, "packing.min_balance": 0}
SETTINGS = {f"stages.finetune.{key}": value for key, value in STAGE.items()} | {
    "sources.t2i.uri": "photos",
    "sources.t2i.shard_records": 5,
    "curation.t2i.captions.template": "sks, {caption}",
    "sources.edit": {"kind": "pairs", "uri": "edits", "instruction": "Make it a negative."},
    "sources.web": {"kind": "pages", "uri": "pages"},
    "stages.finetune.mixture": {"t2i": 1},
    "curation.edit": {
        "target": {"style": 1, "other": 1, "recolour": 1},
        "met": 0,
        "max_changed": 1,
        "max_bad": 1,
        "synthetic": None,
    },
    "curation.web": {},
    "share_images": "always",
    "replay": None,
    "metrics": None,
    "evaluation.stages": [],
    "tokenizer_evaluation.pictures": 2,
    "data_cards": False,
}
OTHER_FAMILIES = ("edit/mixed", "web/interleaved")
RECIPE = ("--recipe", "finetune", *as_options(SETTINGS))


@dataclass(eq=False)
class Photo:
    data: bytes
    name: str
    caption: str
    curated_as: str | None = None
    """The name in the last run, by which commands know the photo."""


def succeed(home, *arguments):
    done = call(home, *arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout + done.stderr


class ChangingHome:
    """A home, and a simple model of the documents that it must have."""

    def __init__(self, root, seed):
        self.root, self.home, self.rng, self.numbers = root, root / "home", random.Random(seed), count()
        self.photos, self.forgotten, self.corrections, self.galleries = [], set(), {}, {}
        self.purged, self.pruned = [], set()
        for folder in ("photos", "edits/control", "edits/target", "pages"):
            (root / folder).mkdir(parents=True)
        for _ in range(3):
            self.add_edit()
            self.add_page()
        for _ in range(12):
            self.add()
        succeed(self.home, "run", *RECIPE)
        self.check_models()

    def choose(self, is_curated=False):
        """Choose a photo. Corrected and forgotten photos are preferred, so that the steps interact."""
        touched = self.forgotten | {photo for photo, _ in self.corrections.values()}
        if is_curated:
            return self.rng.choice([one for one in self.photos if one.curated_as and one not in touched])
        return self.rng.choices(self.photos, [10 if one in touched else 1 for one in self.photos])[0]

    def make_name(self):
        return f"{self.rng.randrange(1000):03}_{next(self.numbers)}.png"

    def write(self, photo):
        (path := self.root / "photos" / photo.name).write_bytes(photo.data)
        path.with_suffix(".txt").write_text(photo.caption)

    def unlink(self, photo):
        (path := self.root / "photos" / photo.name).unlink()
        path.with_suffix(".txt").unlink()

    def add(self):
        number = next(self.numbers)
        self.photos.append(Photo(make_sample(0, number, 64).png, self.make_name(), f"scene {number}"))
        self.write(self.photos[-1])

    def edit(self):
        (photo := self.choose()).caption += " at night"
        self.write(photo)

    def rename(self):
        self.unlink(photo := self.choose())
        photo.name = self.make_name()
        self.write(photo)

    def swap(self):
        """Swap the contents of two image files. The caption files stay."""
        one, other = self.choose(), self.rng.choice(self.photos)
        one.name, one.caption, other.name, other.caption = other.name, other.caption, one.name, one.caption
        self.write(one)
        self.write(other)

    def remove(self):
        self.unlink(photo := self.rng.choice(self.photos))
        self.photos.remove(photo)

    def add_edit(self):
        image = Image.open(io.BytesIO(make_sample(1, next(self.numbers), 128).png))
        image.save(self.root / "edits/control" / (name := self.make_name()))
        ImageOps.invert(image).save(self.root / "edits/target" / name)

    def change_edits(self):
        name = self.rng.choice(sorted(self.root.glob("edits/target/*"))).name
        for file in self.root.glob(f"edits/*/{name}"):
            file.unlink()
        self.add_edit()

    def add_page(self):
        (path := self.root / "pages" / self.make_name()).write_bytes(
            make_sample(2, next(self.numbers), 128).png
        )
        words = " ".join("".join(self.rng.choices("abcdefgh", k=5)) for _ in range(20))
        path.with_suffix(".md").write_text(f"{words}\n\n![]({path.name})\n")

    def change_pages(self):
        removed, edited = self.rng.sample(sorted(self.root.glob("pages/*.md")), 2)
        removed.unlink()
        edited.write_text(f"Another {edited.read_text()}")
        self.add_page()

    def clean(self):
        succeed(self.home, "clean", "--yes")

    def prune(self):
        succeed(self.home, "run", "--select", ",".join(("t2i/corrected", *OTHER_FAMILIES)))
        for photo in self.photos:
            photo.curated_as = photo.name
        succeed(self.home, "clean", "--yes", "--prune-images")
        self.pruned |= set(self.list_outputs()) - set(self.list_current())

    def move(self):
        self.root = self.root.rename(self.root.with_name(f"moved-{next(self.numbers)}"))
        self.home = self.root / "home"

    def correct(self, action, text):
        photo = self.choose(is_curated=True)
        (self.root / "table.csv").write_text(f"record,action,text\n{photo.curated_as},{action},{text}\n")
        succeed(self.home, "correct", "table.csv", "--apply")
        number = json.loads((self.home / "corrections.json").read_text())["last_number"]
        self.corrections[number] = photo, text

    def reject(self):
        self.correct("reject", "")

    def rewrite(self):
        self.correct("", f"a corrected text {next(self.numbers)}")

    def undo(self):
        del self.corrections[number := self.rng.choice(list(self.corrections))]
        succeed(self.home, "correct", "--undo", str(number), "--apply")

    def forget(self, *options):
        self.forgotten.add(photo := self.choose(is_curated=True))
        rows = nextscale.Project(home=self.home).catalogue("t2i/scored").to_pylist()
        (id_,) = (row["sample_id"] for row in rows if row["source"] == photo.curated_as)
        succeed(self.home, "forget", f"{id_:016x}", "--yes", *options)

    def purge(self):
        self.forget("--purge")
        self.purged = [photo.data for photo in self.forgotten]

    def run(self):
        succeed(self.home, "run")

    def go_on(self):
        before = self.read_losses()
        succeed(self.home, "continue", "--steps", "1")
        assert self.read_losses()[:-1] == before, "`continue` has started over"

    def read_losses(self):
        return measurements(find_stored(None, str(self.home), None).place.folder)["loss"].to_pylist()

    def list_outputs(self):
        return [file.parent.relative_to(self.home) for file in self.home.glob("curated/**/manifest.parquet")]

    def list_current(self):
        return [Path(one.folder).relative_to(self.home) for one in resume(str(self.home)).places()]

    def check_outputs(self):
        """Read every image of every kept output, and look for the purged images in all tars."""
        for output in self.list_outputs():
            for file in (
                one for one in read_manifest(str(self.home / output)).files if one.path.endswith(".tar")
            ):
                tar = CuratedTar(str(self.home / output), file.path)
                assert 0 <= file.rows - len(list(tar.iter_documents())) <= len(self.purged)
                assert all(
                    tar.read(one) for one in tar.members if not (one.is_pruned and output in self.pruned)
                )
        stored = b"".join(file.read_bytes() for file in self.home.rglob("*.tar*"))
        assert not any(data in stored for data in self.purged)

    def check_documents(self):
        """Compare the documents with the model, and with a new home of the same files and decisions."""
        new, key = self.root / f"new-{next(self.numbers)}", "t2i/corrected"
        new.mkdir()
        for file in (*self.home.glob("corrections.json"), *self.home.glob("forgotten*")):
            shutil.copy(file, new)
        succeed(
            new, "run", *RECIPE, "--set", "share_images=false", "--select", ",".join((key, *OTHER_FAMILIES))
        )
        succeed(self.home, "run", "--select", ",".join(OTHER_FAMILIES))
        for other in OTHER_FAMILIES:
            assert len(documents := self.read_documents(self.home, other)) == 3
            assert documents == self.read_documents(new, other)
        documents, of_new = (self.read_documents(home, key) for home in (self.home, new))
        assert documents == of_new
        texts = {one: one.caption for one in self.photos} | dict(self.corrections.values())
        assert {name: (one.segments[0].text, data) for name, (one, data) in documents.items()} == {
            one.name: (f"sks, {texts[one]}", one.data)
            for one in self.photos
            if texts[one] and one not in self.forgotten
        }

    def read_documents(self, home, key):
        """Return the curated documents by name. Packing leaves out the forgotten ids, so this does too."""
        takedowns = "".join(file.read_text() for file in home.glob("forgotten.json"))
        return {
            document.metadata["source"]: (document, *media.values())
            for folder in nextscale.Project(home=home).folders(key)
            for tar in captioned_units(folder)
            for document, media in iter_unit(folder, tar)
            if f"{document.sample_id:016x}" not in takedowns
        }

    def check_models(self):
        """Check that each model's gallery is as it was after its training, except for forgotten photos."""
        for photo in self.photos:
            photo.curated_as = photo.name
        latest = find_stored(None, str(self.home), None).name
        with visit(str(self.home)) as visitor:
            photos = {one.name: one for one in self.photos}
            self.galleries.setdefault(latest, (read_gallery(visitor, latest), photos))
            for model, (then, photos) in self.galleries.items():
                hidden = {name: name for name in then if photos[name] in self.forgotten}
                assert then
                assert read_gallery(visitor, model) == then | hidden, f"{model} shows other data"


def read_gallery(visitor, model):
    page = visitor.read("/data/t2i/captioned", model=model)
    return dict(re.findall(r'(?s)title="(\w+\.png)">.*?"words" dir="auto">(.*?)<', page))


@pytest.mark.chaos
@pytest.mark.parametrize("seed", range(3))
def test_a_home_stays_right_through_random_changes(tmp_path, seed):
    home = ChangingHome(tmp_path / "project", seed)
    changes = ["reject", "rewrite", *home.rng.sample(CHANGES, len(CHANGES))]
    for number, training in enumerate(home.rng.sample(("run", "go_on", "go_on"), 3)):
        for step in (*changes[8 * number : 8 * number + 8], training):
            print(step)
            getattr(home, step)()
            home.check_outputs()
        home.check_documents()
        home.check_models()
    assert any(home.home.glob("shared-images/*/*.tar"))
