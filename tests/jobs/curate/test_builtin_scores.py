"""Built-in scores with planted cases. An ordinary class stands for the forbidden one."""

from __future__ import annotations

import hashlib
import io
import math

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from PIL import Image
from redness import redness
from small_project import small_recipe
from tests.published import SIGLIP

from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.infra.plugins.host import Host
from nextscale.infra.plugins.trust import is_trusted
from nextscale.jobs.common.fingerprints.named_models import named_models
from nextscale.jobs.curate.scores.blocked_hashes import BlockedHashes, perceptual_hash
from nextscale.jobs.curate.scores.builtin_settings import Licences
from nextscale.jobs.curate.scores.classifier import Classifier
from nextscale.jobs.curate.scores.licence_settings import normalise_licence
from nextscale.jobs.curate.scores.licences import Unlicensed, is_among, read_stated_licence
from nextscale.jobs.curate.scores.settings import Score
from nextscale.jobs.pack.data_cards.licences import publishable_licence
from nextscale.jobs.pack.plugin_scores import with_scores
from nextscale.jobs.pack.portions import NONE, Mixture
from nextscale.jobs.pack.settings import Portion
from nextscale.jobs.plan.preflight.filters import filter_checks
from nextscale.jobs.recipe import Recipe

UNSAFE = "curation.t2i.scores.unsafe.target=builtin:unsafe"
RED, BLUE = (Image.new("RGB", (32, 32), colour) for colour in ("red", "blue"))


@pytest.fixture(autouse=True)
def caches(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "caches"))


def file_of(seed, kind="PNG", side=96):
    cells = Image.fromarray(np.random.default_rng(seed).integers(0, 256, (6, 6, 3), np.uint8))
    cells.resize((side, side), Image.Resampling.BICUBIC).save(buffer := io.BytesIO(), kind)
    return buffer.getvalue()


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return redness(tmp_path_factory.mktemp("redness"))


def test_a_record_scores_as_its_worst_image_including_the_edges(model):
    edge = BLUE.resize((128, 32))
    edge.paste(RED)
    found = Classifier(model, ["CRIMSON"], [], "cpu")(
        [RED, BLUE, BLUE, edge], [[], [], [BLUE] * 4 + [RED], []]
    )
    assert [round(one) for one in found] == [1, 0, 1, 1]
    assert Classifier(model, ["plain"], [], "cpu")([RED, BLUE], [[], []]) == pytest.approx([0, 1], abs=0.01)


def test_labels_of_a_multi_label_model_do_not_compete(tmp_path):
    model = redness(tmp_path, problem_type="multi_label_classification")
    assert Classifier(model, ["plain"], [], "cpu")([RED, BLUE], [[], []]) == [0.5, 0.5]


def test_a_broken_model_gives_no_low_score(model):
    classifier = Classifier(model, ["red"], [], "cpu")
    classifier._model.classifier[1].bias.data.fill_(math.nan)
    assert math.isnan(classifier([BLUE], [[RED]])[0])


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("forbidden: [nsfw]", "no label 'nsfw'.*'plain'"),
        ("forbidden: [red], allowed: [b]", "Remove `allowed`"),
    ],
)
def test_a_wrong_label_is_refused_before_the_run(model, options, message):
    recipe = small_recipe(UNSAFE, f"curation.t2i.scores.unsafe.options={{model: {model}, {options}}}")
    jobs = {one.key: one.settings(recipe, None) for one in job_assets(recipe) if "score_" in one.key}
    with pytest.raises(UserError, match=message):
        next(filter_checks(recipe, jobs, True))()


@pytest.mark.chaos
def test_a_published_model_classifies_zero_shot(published):
    classifier = Classifier(published(SIGLIP), ["a plain red image"], ["a plain blue image"], "cpu")
    assert [round(one) for one in classifier([RED, BLUE, BLUE], [[], [], [RED]])] == [1, 0, 1]
    with pytest.raises(UserError, match="it has no labels"):
        Classifier(SIGLIP, ["red"], [], "cpu")


def test_a_builtin_has_a_limit_a_named_model_and_needs_no_trust():
    recipe = small_recipe(UNSAFE)
    score = recipe.curation.t2i.scores["unsafe"]
    assert (score.max, is_trusted(score)) == (0.5, True)
    assert "curation.t2i.scores.unsafe.options.model" in {one.setting for one in named_models(recipe)}
    assert Recipe.model_validate_json(recipe.model_dump_json()).curation == recipe.curation
    assert (
        small_recipe(UNSAFE, "curation.t2i.scores.unsafe.max=null").curation.t2i.scores["unsafe"].max is None
    )


@pytest.mark.parametrize(
    ("override", "message"),
    [
        ("curation.t2i.scores.unsafe.target=builtin:nsfw", "is not one of builtin:unsafe"),
        ("curation.t2i.scores.unsafe.options.labels=[a]", "unknown option 'labels'. Known options: model"),
        ("curation.t2i.scores.unsafe.options.forbidden=[]", "options.forbidden: List should have at least"),
        ("curation.t2i.scores.unsafe.of=text", "Remove `of`"),
        ("curation.t2i.scores.unsafe.target=builtin:hashes", "options: 'path' is missing"),
        ("curation.text.scores.unsafe.target=builtin:unsafe", "texts have no images"),
        ("stages.sft.select.t2i.licences=[cc0]", "add `unlicensed: {target: builtin:licence}`"),
    ],
)
def test_a_mistake_is_named(override, message):
    with pytest.raises(UserError, match=message):
        small_recipe(UNSAFE, override)


def test_listed_files_are_found_by_each_kind_of_hash(tmp_path):
    files, video = [file_of(seed) for seed in range(6)], tmp_path / "video"
    video.write_bytes(b"frames")
    lines = [
        hashlib.md5(files[0]).hexdigest().upper(),
        f"{hashlib.sha1(files[1]).hexdigest()}  a name.png",
        f'"sha256:{hashlib.sha256(files[2]).hexdigest()}",takedown',
        f"phash:{perceptual_hash(files[3]):016x}",
        hashlib.md5(b"frames").hexdigest(),
    ]
    (tmp_path / "list").write_text("\n".join(lines))
    blocked = BlockedHashes(str(tmp_path / "list"), 4)
    assert blocked([[one] for one in files]) == [True] * 4 + [False] * 2
    assert blocked([[file_of(3, "JPEG", 200)], [files[4], files[0]], [str(video)]]) == [True] * 3
    assert blocked([[file_of(0, "JPEG")], [b"a text"], []]) == [False] * 3


def test_an_edited_list_makes_the_score_stale_and_a_moved_one_does_not(tmp_path):
    def version(name, text):
        (tmp_path / name).write_text(text)
        score = f"{{target: 'builtin:hashes', options: {{path: {tmp_path / name}}}}}"
        recipe = small_recipe(f"curation.t2i.scores.blocked={score}")
        return next(one.code_version(recipe) for one in job_assets(recipe) if "blocked" in one.key)

    assert version("a", "0" * 32) == version("b", "0" * 32) != version("a", "0" * 40)


@pytest.mark.parametrize("line", ["0" * 31, "0" * 16, "g" * 32, f"md5:{'0' * 64}", "md5,reason"])
def test_a_malformed_hash_is_named(tmp_path, line):
    (tmp_path / "list").write_text(f"# a comment\n{line}\n")
    with pytest.raises(UserError, match=r"list:2: .* is not an MD5"):
        BlockedHashes(str(tmp_path / "list"), 0)


@pytest.mark.chaos
def test_a_worker_names_the_malformed_line_too(tmp_path):
    (tmp_path / "list").write_text("nothing")
    with pytest.raises(UserError) as caught:
        Host(Score(target="builtin:hashes", options={"path": str(tmp_path / "list")})._runnable())
    assert caught.value.where == f"{tmp_path}/list:1"


@pytest.mark.parametrize(
    ("name", "spellings"),
    [
        ("cc-by-2.0", ["CC BY 2.0", "http://creativecommons.org/licenses/by/2.0/", "cc_by_2.0"]),
        ("cc-by-3.0", ["https://creativecommons.org/licenses/by/3.0/deed.de", "CC BY 3.0 EN"]),
        ("cc-by-3.0-de", ["https://creativecommons.org/licenses/by/3.0/de/deed.en", "CC-BY-3.0-DE"]),
        ("cc-by-3.0-us", ["Creative Commons Attribution 3.0 United States License", "CC_BY_3_0_US"]),
        ("cc-by-sa-2.0-uk", ["Attribution-ShareAlike 2.0 UK: England & Wales (CC BY-SA 2.0 UK)"]),
        (
            "cc-by-sa-2.1-jp",
            ["Attribution-ShareAlike 2.1 Japan", "creativecommons.org/licenses/by-sa/2.1/jp"],
        ),
        ("cc-by-nc-sa-3.0-igo", ["CC BY-NC-SA 3.0 IGO", "creativecommons.org/licenses/by-nc-sa/3.0/igo/"]),
        ("cc-by-3.0-igo", ["CC BY 3.0 (https://creativecommons.org/licenses/by/3.0/igo/legalcode)"]),
        ("cc-by-4.0", ["CC_BY_4_0", "cc-by-4-0", "CCBY4.0", "CC-BY-4", "cc-by-40", "CC BY 4.0 DE"]),
        ("cc-by-nc-4.0", ["CC_BY_NC_4_0", "ccbync4.0"]),
        ("cc0-1.0", ["CC0_1_0", "CC_ZERO_1_0"]),
        ("cc-pdm-1.0", ["PDM_1_0"]),
        ("cc-by-nc-nd", ["Attribution-NonCommercial-NoDerivs License", "by-nd-nc"]),
        ("cc-by-sa-4.0", ["Creative Commons Attribution-ShareAlike 4.0 International"]),
        ("cc0-1.0", ["CC0", "creativecommons.org/publicdomain/zero/1.0/", "Public Domain Dedication (CC0)"]),
        ("cc-pdm-1.0", ["Public Domain Mark", "https://creativecommons.org/publicdomain/mark/1.0/"]),
        ("apache-2.0", ["Apache-2.0", "APACHE_2_0"]),
        ("unknown", ["", " ", "None", "N/A"]),
    ],
)
def test_a_licence_has_one_name(name, spellings):
    assert {normalise_licence(one) for one in (*spellings, name)} == {name}


def test_a_port_is_covered_by_its_licence_but_does_not_stand_for_it():
    assert all(is_among("cc-by-3.0-igo", [name]) for name in ("cc-by", "cc-by-3.0", "cc-by-igo"))
    assert not any(is_among(name, ["cc-by-3.0-igo"]) for name in ("cc-by-3.0", "cc-by-3.0-de"))
    assert not is_among("cc-by-nc-3.0-de", ["cc-by"])
    assert not is_among(normalise_licence("CC BY 3.0 IGO, CC BY 3.0 DE"), ["cc-by"])
    assert publishable_licence("cc-by-sa-3.0-igo", []) == "cc-by-sa-3.0-igo"
    assert publishable_licence("cc-by-3.0-jane", []) == "other"


def test_a_recipe_keeps_its_fingerprinted_spelling_of_a_version_and_matches_the_others():
    options = Licences(allow=["CC_BY_4_0"], default="CC0_1_0").model_dump()
    assert (options["allow"], options["default"]) == (["cc-by-4-0"], "cc0-1-0")
    found = Unlicensed(**options)([{"license": "CC BY 4.0"}, {}], ["a", "b"])
    assert found == [(False, "cc-by-4.0"), (True, "cc0-1.0")]


@pytest.mark.parametrize(
    ("text", "stored", "licence"),
    [
        ("CCBY4.0", "ccby4.0", "cc-by-4.0"),
        ("CC BY 4", "cc-by-4", "cc-by-4.0"),
        ("CC BY 3.0 Germany", "cc-by-3.0-germany", "cc-by-3.0-de"),
        ("Attribution 4.0 International", "cc-by-4.0", "cc-by-4.0"),
    ],
)
def test_a_recipe_stores_a_licence_as_earlier_releases_did(text, stored, licence):
    assert Licences(allow=[text, stored]).allow == [stored, stored]
    score = Unlicensed(**Licences(allow=[text], default=text).model_dump())
    assert score([{}, {"license": "CC BY 2.0"}], ["a", "b"]) == [(False, licence), (True, "cc-by-2.0")]


def test_a_stricter_licence_is_not_taken_for_a_freer_one():
    assert is_among("cc-by-4.0", ["cc-by"])
    assert is_among(read_stated_licence({"licenses": ["CC0", "CC BY 4.0"]}), ["cc-by", "cc0-1.0"])
    others = ["CC BY-NC 4.0", "CC BY 4.0 NC", "cc-by-nd", "not CC BY", "CC BY, no AI", ["cc-by", "GPL"], 4]
    address = "https://creativecommons.org/licenses"
    others += [f"{address}/by/2.0/{joint}{address}/by-nc/2.0/" for joint in ",;|"]
    others += [{"id": "cc-by-nc-4.0"}, {"spdx_id": "GPL-3.0"}, {"type": "cc-by", "commercial": False}]
    score = Unlicensed(None, "cc-by", {}, ["cc-by"])
    assert not [one for one in others if not score([{"license": one}], ["a"])[0][0]]
    assert read_stated_licence({"license": f"{address}/by/4.0/?ref=chooser-v1"}) == "cc-by-4.0"


def test_a_record_states_its_licence_or_takes_that_of_its_folder():
    score = Unlicensed(None, "unknown", {"a": "mit", "a/b/": "cc0-1.0"}, ["cc0-1.0", "cc-by"])
    both = {"licensename": "Attribution License", "LicenseURL": "creativecommons.org/licenses/by/2.0"}
    found = score([both, {"Licence": None}, {}, {}], ["a/x", "a/b/x", "a/bc/x", "ab/x"])
    assert found == [(False, "cc-by-2.0"), (False, "cc0-1.0"), (True, "mit"), (True, "unknown")]
    assert read_stated_licence({"page": {"terms": "CC0"}, "license": "MIT"}, "page.terms") == "cc0-1.0"


def test_a_subject_pair_is_selected_only_if_both_licences_fit(tmp_path):
    stored = pa.table({"source": ["a", "b", "c"], "licence": ["cc-by-2.0", "cc-by-4.0", "cc-by-nc-4.0"]})
    pq.write_table(stored, tmp_path / "catalogue")
    pairs = pa.table(
        {
            "sample_id": pa.array(range(4), pa.uint64()),
            "family": ["subject"] * 4,
            "source": ["a + b", "c + b", "a + c", "a + d"],
        }
    )
    mixture = Mixture({"subject": 1}, {"subject": Portion(licences=["CC BY"])})
    pairs = with_scores(pairs, mixture, [("licence", str(tmp_path / "catalogue"))])
    assert mixture.assign(pairs, None, 0).tolist() == [0, NONE, NONE, NONE]


@pytest.mark.parametrize(
    ("score", "is_added"),
    [
        ("{target: 'builtin:licence', options: {allow: [cc0]}}", True),
        ("{target: 'builtin:benchmarks', options: {datasets: {mine: {path: ./mine}}}}", True),
        ("{target: 'builtin:unsafe', options: {forbidden: [a firearm]}}", True),
        ("{target: 'builtin:unsafe'}", False),
        ("{target: 'builtin:licence'}", False),
    ],
)
def test_a_filter_of_the_images_applies_to_their_subject_pairs(score, is_added):
    scores = UNSAFE.replace("t2i", "subject"), f"curation.t2i.scores.mine={score}"
    keys = {one.key for one in job_assets(small_recipe("sources.subject=t2i", *scores))}
    assert ("subject/score_mine" in keys) == is_added


@pytest.mark.parametrize("key", ["t2i/score_blocked", "t2i/fetched"])
@pytest.mark.parametrize("content", ["", " \n", None])
def test_an_empty_block_list_stops_a_run(tmp_path, monkeypatch, key, content):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    path = tmp_path / "list"
    path.mkdir() if content is None else path.write_text(content)
    recipe = small_recipe(
        f"curation.t2i.scores.blocked={{target: 'builtin:hashes', options: {{path: {path}}}}}",
        f"sources.t2i={{kind: urls, uri: urls.csv, fetch: {{blocked_domains: {path}}}}}",
    )
    jobs = {one.key: one.settings(recipe, None) for one in job_assets(recipe) if one.key == key}
    with pytest.raises(UserError, match="the block list is empty"):
        [check() for check in filter_checks(recipe, jobs, True)]
    (path / "a" if content is None else path).write_text("# none yet\n")
    assert [check() for check in filter_checks(recipe, jobs, True)]
