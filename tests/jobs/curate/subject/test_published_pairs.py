"""Subject pairs with a published encoder: embedded once, by its own thresholds, also without captions."""

import pytest
from curate.t2i.hostile import photo
from tests.platforms import needs_x86
from tiny_encoders import publish_encoder

from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import Output, read_manifest
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.curate.pictures import embed
from nextscale.jobs.curate.pictures.embeddings import read_embeddings
from nextscale.jobs.curate.pictures.settings import (
    Embedding,
    EmbedSettings,
    ScoreSettings,
    TransformersEmbedder,
)
from nextscale.jobs.curate.pictures.thresholds import thresholds_of
from nextscale.jobs.curate.subject import score
from nextscale.jobs.curate.subject.own import SubjectWords, Told, own_verdict
from nextscale.jobs.curate.subject.settings import WORDS
from nextscale.jobs.curate.t2i import score as t2i_score
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.settings import FolderSource
from nextscale.jobs.ingest.sources.shards import publish_shards

NAMES = [f"rex/{number}.png" for number in range(6)]


@pytest.fixture(autouse=True)
def _in_this_process(monkeypatch):
    """Units run here, so that what is embedded can be counted."""

    def run_units(output, units, work, *_, arguments=(), **__):
        worker = work(*arguments) if isinstance(work, type) else work
        return [output.finish_unit(worker(unit)) for unit in units]

    for module in ("curate.stages", "curate.pictures.embed", "curate.vlm_runner"):
        monkeypatch.setattr(f"nextscale.jobs.{module}.run_units", run_units)


@pytest.fixture(scope="module")
def given(tmp_path_factory):
    """A source without captions, and how to embed it."""
    folder = tmp_path_factory.mktemp("given")
    (folder / "images/rex").mkdir(parents=True)
    for seed, name in enumerate(NAMES):
        photo(seed).save(folder / "images" / name)
    publish_encoder(folder / "encoder", "dinov2")
    encoder = TransformersEmbedder(model=str(folder / "encoder"))
    return FolderSource(uri=str(folder / "images")), Embedding(encoder=encoder)


def embedded(given, family, home, cache):
    (source, embedding), raw = given, str(home / family / "raw")
    publish_shards(Output(raw), list_shards(family, source))
    common = {"source": source, "max_pixels": 10**7}
    steps = [
        ("scored", score if family == "subject" else t2i_score, ScoreSettings(**common, max_bytes=10**7)),
        ("embedded", embed, EmbedSettings(**common, embedding=embedding)),
    ]
    inputs = {f"raw/{family}": [raw]}
    for name, module, settings in steps:
        key, output = f"{family}/{name}", str(home / family / name)
        spec = JobSpec(
            asset=key, fingerprint="f", inputs=inputs, output=output, cache=cache, settings=settings
        )
        module.run(spec, SilentReporter())
        inputs = {key: [output]}
    return output


@pytest.mark.integration
@needs_x86
def test_both_families_embed_each_image_once_and_the_cache_changes_no_byte(given, tmp_path, monkeypatch):
    seen, over_images = [], Runner.over_images

    def counted(self, *arguments):
        seen.append(len((found := over_images(self, *arguments))[0]))
        return found

    monkeypatch.setattr(Runner, "over_images", counted)
    cache = tmp_path / "cache"
    t2i, subject = (embedded(given, family, tmp_path, str(cache)) for family in ("t2i", "subject"))
    assert seen == [len(NAMES)]
    assert (read_embeddings(t2i, NAMES) == read_embeddings(subject, NAMES)).all()

    (entry,) = cache.glob("embeddings/*/*")
    entry.write_bytes(entry.read_bytes()[:-1] + b"!")
    assert (
        read_manifest(embedded(given, "subject", tmp_path / "anew", str(cache))).hash
        == read_manifest(subject).hash
    )
    assert len(seen) == 2

    source, embedding = given
    int8 = Embedding(encoder=embedding.encoder.model_copy(update={"precision": "int8"}))
    assert (
        read_manifest(embedded((source, int8), "t2i", tmp_path / "int8", str(cache))).hash
        != read_manifest(t2i).hash
    )


def test_auto_is_the_encoders_threshold_and_pairs_need_no_captions(given, curate, tmp_path):
    source, embedding = given
    folders = curate(source, tmp_path, embedding=embedding, pretrained=None, min_similarity="auto")
    own = thresholds_of(read_manifest(folders["candidates"]).metadata["encoder"])
    assert own.subject == thresholds_of("dinov2/384x12/14/518").subject
    assert not own.is_measured
    pairs = read_catalogue(folders["confirmed"]).to_pylist()
    assert {row["reason"] for row in pairs} == {None, "dissimilar"}
    assert all((row["status"] == "kept") == (row["similarity"] >= own.subject) for row in pairs)


@pytest.mark.parametrize(
    ("captions", "look_alike", "reason", "subject"),
    [
        ((None, None), False, "no_caption", ""),
        (("a dog", None), False, "no_caption", ""),
        ((None, None), True, None, "subject"),
        (("a dog", None), True, None, "dog"),
        (("a dog", "a cow"), True, "dissimilar_captions", ""),
    ],
)
def test_only_two_captions_can_be_dissimilar(captions, look_alike, reason, subject):
    told = [Told(b"", 1, caption, None, "albums/rex") for caption in captions]
    own = own_verdict(*told, SubjectWords(WORDS), look_alike)
    assert (own.reason, own.verdict.subject) == (reason, subject)
