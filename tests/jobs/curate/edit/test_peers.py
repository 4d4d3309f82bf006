"""A task that keywords have guessed rejects an edit only together with the evidence of images or peers."""

from random import Random

import pyarrow as pa
from PIL import Image, ImageChops, ImageDraw, ImageFilter, ImageOps

from nextscale.jobs.curate.edit.changes import explain_excess_change, explain_missing_change
from nextscale.jobs.curate.edit.peers import add_peer_columns
from nextscale.jobs.curate.edit.score import COMPARISON_FIELDS, SCORES_SCHEMA, score_row
from nextscale.jobs.curate.edit.settings import EditLimits
from nextscale.jobs.curate.edit.tasks import mentions_detail, task_by_words
from nextscale.jobs.ingest.sources import EditRecord
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.model.images.encoding import encode_image


def make_photo(seed):
    rng, photo = Random(seed), Image.new("RGB", (128, 128))
    for _ in range(80):
        circle = (rng.randrange(128), rng.randrange(128), rng.randrange(6, 20))
        ImageDraw.Draw(photo).circle(circle[:2], circle[2], tuple(rng.choices(range(140), k=3)))
    return photo


def fog(image, strength=0.5):
    return Image.blend(image, Image.new("RGB", image.size, (220, 220, 220)), strength)


def outline(image):
    return ImageOps.autocontrast(image.convert("L").filter(ImageFilter.FIND_EDGES)).convert("RGB")


def paste(image):
    result = image.copy()
    result.paste((255, 255, 0), (20, 20, 60, 60))
    return result


def list_kept(instruction, changes, task=None):
    rows = []
    for seed, change in enumerate(changes):
        before, after = (encode_image(one, "PNG") for one in (make_photo(seed), change(make_photo(seed))))
        record = EditRecord(str(seed), (before,), after, instruction, task=task)
        rows.append(score_row(record, Shard("0", ()), EditLimits()))
    table = add_peer_columns(pa.Table.from_pylist(rows, pa.schema([*SCORES_SCHEMA, *COMPARISON_FIELDS])))
    task = task or task_by_words(instruction) or "other"
    return [
        not (explain_missing_change(row, task) or explain_excess_change(row | {"task": task}, 0.9))
        for row in table.to_pylist()
    ]


def swap(_):
    return make_photo(99)


def test_an_edit_of_the_whole_image_is_kept_although_its_words_sound_local():
    assert list_kept("Add fog.", [fog]) == [True]
    assert list_kept("Replace it with its outline.", [outline] * 3) == [True] * 3
    assert list_kept("Add fog.", [fog], task="add") == [False]


def test_unchanged_and_unrelated_results_stay_rejected_even_if_all_peers_are_alike():
    assert list_kept("Add fog.", [fog, fog, swap, lambda image: image]) == [True, True, False, False]
    assert list_kept("Add a bee.", [lambda image: ImageOps.invert(swap(image))] * 5) == [False] * 5


def test_peers_show_whether_an_instruction_means_only_other_tones():
    def tint(image):
        return fog(image, 0.04)

    assert list_kept("Add a veil.", [tint] * 3) == [True] * 3
    assert list_kept("Add a car.", [paste, paste, tint]) == [True, True, False]


def test_peers_judge_an_instruction_without_keywords():
    changes = [fog] * 4 + [swap, lambda image: ImageChops.offset(image, 6, 0)]
    assert list_kept("Nebel, bitte.", changes) == [True] * 4 + [False] * 2


def test_an_instruction_in_another_language_may_ask_for_a_slight_blur():
    changes = [lambda image: image.filter(ImageFilter.GaussianBlur(0.8))]
    assert list_kept("Zeichne das ganze Bild ein wenig weich.", changes) == [True]
    assert list_kept("Do something with the image.", changes) == [False]


def test_a_short_instruction_counts_as_english_only_if_it_has_an_english_word():
    others = "Schärfen|Text schärfen|Plus net|Más nítido|Sfoca|Размыть|模糊|Style flou|Change le flou"
    assert [one for one in others.split("|") if not mentions_detail(one)] == []
    assert not any(map(mentions_detail, ["Add a car", "Delete logo", "Make it red", "Change sofa to bed"]))
