"""The data of the `emoji` recipe, and the measures of its benchmark."""

import io
import random
from collections import Counter
from itertools import islice

import pyarrow.parquet as pq
import pytest
from PIL import Image
from support import commit
from tests.unfitted import draft

from bench.data import emoji_data, emoji_scenes, emoji_text, emoji_things
from nextscale.infra.errors import UserError
from nextscale.jobs.model_card import model_card
from nextscale.model.exports.exported import unknown_words
from nextscale.model.exports.folders import find_weights
from nextscale.model.exports.resolve import exported_with
from nextscale.model.text import load_text_tokenizer


@pytest.fixture(scope="module")
def things():
    if not (emoji_things.FONT.exists() and emoji_things.CLDR.exists()):
        pytest.skip("needs Debian's fonts-noto-color-emoji and unicode-cldr-core")
    return emoji_things.read_things()


def test_there_are_a_thousand_things_without_variants(things):
    names = {thing.name for thing in things}
    assert len(names) == len(things) == len({thing.glyph.tobytes() for thing in things}) > 1000
    assert {"hedgehog", "person", "red circle"} <= names
    assert not names & {"man", "woman", "dark skin tone", "left arrow", "two o’clock"}
    synonyms = Counter(word for thing in things for word in thing.synonyms)
    assert max(synonyms.values()) == 1
    assert not names & synonyms.keys()


def test_missing_files_are_named_with_their_packages(things, tmp_path):
    with pytest.raises(UserError, match="apt install fonts-noto-color-emoji"):
        emoji_things.read_things(font=tmp_path / emoji_things.FONT.name)
    with pytest.raises(UserError, match="CLDR cannot be read"):
        emoji_things.read_things(cldr=tmp_path)


def test_training_never_shows_a_held_out_composition(things):
    few = things[::60]
    trained = [scene for scene, _, _ in islice(emoji_data.training_samples(few, 0), 3000)]
    assert not any(scene.is_held_out for scene in trained)
    backgrounds = {(thing, scene.background) for scene in trained for thing in scene.things}
    assert len(backgrounds) == len(few) * (len(emoji_scenes.BACKGROUNDS) - 1)


def test_captions_of_pairs_say_which_thing_is_where(things):
    first, second = (next(one for one in things if one.name == name) for name in ("frog", "pizza"))
    scene, rng = emoji_scenes.Scene((first, second), ("top", "bottom"), "pink"), random.Random(0)
    captions = {scene.caption(rng, synonyms=False) for _ in range(100)}
    assert len(captions) > 50
    for caption in captions:
        assert "pink" in caption
        assert (caption.index("frog") < caption.index("pizza")) == (
            " above " in caption or " over " in caption
        )


def test_a_thing_has_the_same_cells_on_every_background_and_beside_every_other(things):
    one, other = things[:2]
    scenes = [
        emoji_scenes.Scene((one,), ("bottom left",), "blue"),
        emoji_scenes.Scene((other, one), ("top", "bottom"), "pink"),
    ]
    first, second = (scene.image().crop(scene.boxes[-1]) for scene in scenes)
    assert first == second != scenes[1].image().crop(scenes[1].boxes[0])
    assert all(at % 16 == 0 for scene in scenes for box in scene.boxes for at in box)


def test_a_seed_gives_the_same_source(things, tmp_path):
    def written(name, seed):
        emoji_data.write_source(tmp_path / name, things[::100], 100, seed)
        return [path.read_bytes() for path in sorted((tmp_path / name).glob("*/*"))]

    assert written("one", 0) == written("same", 0) != written("other", 1)
    with pytest.raises(UserError, match="exists already"):
        written("one", 0)
    images = pq.read_table(tmp_path / "one/images")["image"].to_pylist()
    assert len({Image.open(io.BytesIO(data)).tobytes() for data in images}) == 100
    text = load_text_tokenizer(str(tmp_path / "one/text"))
    assert len(text.encode("A drawing on pink")) == 4
    assert text.decode(text.encode("an unseen zyx")) == "an unseen zyx"


def test_names_and_their_synonyms_have_a_token_that_no_other_thing_has(things, tmp_path):
    few = [one for one in things if one.name in ("cat", "cat face", "Mrs. Claus", "hedgehog", "top hat")]
    emoji_text.write_text_tokenizer(tmp_path, few)
    text = load_text_tokenizer(str(tmp_path))
    ids = [text.encode(one.name) for one in few]
    assert len({id_ for own in ids for id_ in own}) == sum(map(len, ids)) == len(few)
    assert text.encode("spiny") == text.encode("Hedgehog")
    assert text.decode(text.encode("A top hat at the top, cat face")) == "a top hat at the top, cat face"


def test_the_card_has_the_recipes_credits_licence_and_limits(tmp_path):
    recipe = draft(str(tmp_path), "emoji").recipe
    settings = exported_with("builtin").model_copy(update={"credits": recipe.card.credits})
    judged = {
        "scores": {"training": {"copy": 0.75}},
        "missing": [],
        "size": "64x64",
        "searched": 9,
        "trained": 9,
    }
    card = model_card(
        "emoji", recipe, settings, None, metrics=commit(tmp_path / "scores", "metrics", [], **judged)
    )
    assert "| copies | 0.75 |" in card
    for part in (
        "license: apache-2.0",
        "Open Font License",
        "It memorises",
        "residual inputs",
        "'a hedgehog'",
    ):
        assert part in card


def test_a_model_card_and_its_settings_have_no_secrets_of_urls(tmp_path):
    recipe, credit = (
        draft(str(tmp_path), "emoji").recipe,
        "See https://jane:hunter2@a.test/?id=1&token=hunter2",
    )
    settings = exported_with("builtin").model_copy(update={"credits": [credit]})
    assert "- See https://a.test/?id=1\n" in model_card("emoji", recipe, settings, None)
    assert type(settings).model_validate(settings.model_dump()).credits == ["See https://a.test/?id=1"]


def test_the_shipped_model_is_small_and_warns_of_unknown_words():
    folder = find_weights("emoji")
    assert sum(file.stat().st_size for file in folder.rglob("*")) < 40e6
    known = exported_with("emoji").words
    assert unknown_words("a cute hedgehog on blue", known) == ["cute"]
