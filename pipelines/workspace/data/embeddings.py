"""Find the stored embeddings of a family's images, compute them if there are none, and rank images by them.

Embeddings that are computed only for searching are kept in `<home>/cache/search-1/`. They are no asset, so
they change no recipe and no other output. Embeddings that differ from their manifest's checksums count as
missing, so the next search computes them again.

Shapes: N images, D width of an embedding.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.assets.execution.cpu_fallback import run_with_fallback
from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.infra.errors import UserError
from nextscale.infra.families import SOURCE_SPECS, families_with_records
from nextscale.infra.files import storage
from nextscale.infra.files.checksums import checksum
from nextscale.infra.job import JobSpec, Resources
from nextscale.infra.outputs.large_tables import convert_to_matrix
from nextscale.infra.outputs.manifest import MANIFEST, DamagedManifestError, FileEntry, digest, read_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.fingerprints.pins import apply_pins, pin
from nextscale.jobs.curate.pictures.settings import Embedding, EmbedSettings, TransformersEmbedder
from nextscale.jobs.curate.pictures.thresholds import ENCODER, OWN

if TYPE_CHECKING:
    from nextscale.jobs.curate.pictures.embedders import Embedder

CACHE = "cache/search-1"

SEARCH_MODEL = "google/siglip-base-patch16-224"
"""The image-text encoder for a recipe that has none of its own."""

_TEXT_CUTOFFS = {"SigLIP": 0.06}
"""The cut-off with the best F1 on 16 queries over 100 photos. Other queries had a precision of 0.84."""

_SEARCH_EMBEDDING = Embedding(encoder=TransformersEmbedder(model=SEARCH_MODEL))
_JOB = "nextscale.jobs.curate.pictures.embed:run"
_SUFFIX = ".embeddings.parquet"
_BLOCK = 512
_ROUNDING = 2e-3
"""A bound on how far half precision can shift the difference between two similarities of unit vectors."""

Matrix = npt.NDArray[np.float16]


@dataclass(frozen=True)
class Embeddings:
    """The stored vectors of a family's images from one encoder."""

    name: str
    """The encoder's name for display, such as `SigLIP`."""
    files: tuple[tuple[str, str], ...]
    """The URI and the checksum of each table."""
    column: str = "embedding"
    encoder: tuple[Embedding, str | None, tuple[str, ...]] | None = field(default=None, compare=False)
    """The arguments of `open_embedder` if the encoder also embeds texts, or else None."""

    @property
    def text_cutoff(self) -> float | None:
        """The similarity from which an image matches a text, or None if it is unknown for this encoder."""
        return _TEXT_CUTOFFS.get(self.name)

    def iter_tables(self) -> Iterator[tuple[pa.Array, Matrix]]:
        """Yield the images' names and their vectors of unit length [N, D], table by table."""
        for uri, _ in self.files:
            table = read_table(uri, ["source", self.column]).drop_null()
            if not len(table):
                continue
            data = convert_to_matrix(table[self.column], len(table[self.column][0].as_py()))
            vectors_ND: Matrix = data.view("u1" if self.column == "colours" else "<f2")
            if self.column == "colours":
                # The last element keeps the brightness, which the normalisation would remove.
                vectors_ND = np.pad(vectors_ND / 255 - 0.5, ((0, 0), (0, 1)), constant_values=4)
                vectors_ND = vectors_ND / np.linalg.norm(vectors_ND, axis=1, keepdims=True)
            yield table["source"].combine_chunks(), vectors_ND.astype(np.float16, copy=False)

    def embed_text(self, text: str) -> npt.NDArray[np.float32]:
        """Return the embedding [D] of a text.

        Raises:
            UserError: the encoder cannot be loaded.
        """
        assert self.encoder is not None
        embedding, pretrained, trained = self.encoder
        encoder = _load_encoder(embedding.model_dump_json(), pretrained, trained)
        return np.asarray(encoder.texts([text])[0].float(), np.float32)


def list_embeddings(project: Project, places: Iterable[Place], family: str) -> list[Embeddings]:
    """Return the sets of embeddings that cover all measured drops of a family, the best first.

    Published encoders come before the project's own, and the 8x8 colour grids of the measuring stage are
    last.
    """
    own = [place for place in places if place.asset.group == f"curation_{family}" and place.manifest]
    scored = _select_scored(own, family)
    if not scored:
        return []
    found: list[Embeddings] = []
    last = [Embeddings("colours", _list_files(project, scored, ".scores.parquet"), "colours")]
    outputs = {
        stage: some
        for stage in ("embedded", "located", "surveyed")
        if len(some := [one for one in own if one.asset.key == f"{family}/{stage}"]) == len(scored)
    }
    folders = [_locate_cache(project, place) for place in scored]
    if all(_is_cached(project, folder) for folder in folders):
        encoder = apply_pins(project.home, _SEARCH_EMBEDDING), None, ()
        found.append(Embeddings("SigLIP", _list_files(project, folders, _SUFFIX), encoder=encoder))
    if embedded := outputs.pop("embedded", None):
        is_own, described = _describe_embedded(project, embedded)
        (last if is_own else found).insert(0, described)
    # With a shortlist, `located` has only some of the images.
    if located := outputs.get("surveyed") or outputs.get("located"):
        found.append(Embeddings("DINOv2", _list_files(project, located, ".subjects.parquet")))
    return [*found, *last]


def compute_embeddings(project: Project, places: Iterable[Place], family: str, report: Reporter) -> None:
    """Embed a family's measured images with `SEARCH_MODEL`, unless that is done. Known images are copied.

    Raises:
        UserError: the family has no measured images, or the model is not available.
    """
    scored = _select_scored([one for one in places if one.manifest], family)
    if not scored or family not in families_with_records("image"):
        fix = f"Curate a source of {', '.join(families_with_records('image'))} first"
        raise UserError(f"the home has no measured {family} images", project.home, fix)
    inference = project.recipe._inference
    for place in (one for one in scored if not _is_cached(project, _locate_cache(project, one))):
        measured, folder = (
            place.asset.settings(project.recipe, place.partition),
            _locate_cache(project, place),
        )
        if storage.exists(storage.join(folder, MANIFEST)):  # The output is finished, but damaged.
            project.remove_manifest(folder)
            storage.remove(folder)
        limits = {name: getattr(measured, name) for name in ("source", "max_pixels")}
        pin(project.home, settings := EmbedSettings(**limits, embedding=_SEARCH_EMBEDDING))
        area = folder.rpartition("/")[0]
        spec = JobSpec[EmbedSettings](
            asset=f"{family}/embedded",
            partition=place.partition,
            fingerprint=folder.rpartition("/")[2],
            inputs={place.asset.key: [place.folder]},
            output=folder,
            cache=storage.join(project.home, "cache"),
            earlier=tuple({storage.join(area, name) for name in storage.list_folders(area)} - {folder}),
            settings=apply_pins(project.home, settings),
            resources=Resources(workers=inference.workers, gpus=inference.gpus),
            inference=inference,
        )
        run_with_fallback(project, _JOB, spec, report)
        for earlier in spec.earlier:
            storage.remove(earlier)


def rank_images(
    tables: Iterable[tuple[pa.Array, Matrix]],
    query_D: npt.NDArray[np.float32],
    count: int,
    among: pa.Array | None = None,
) -> list[tuple[str, float]]:
    """Return the names of the `count` images that are most similar to a vector, with the similarity.

    If `among` is given, only the images with these names compete.
    """
    import torch  # NumPy multiplies in half precision many times more slowly.

    half_D, found = torch.tensor(query_D).half(), list[tuple[str, float]]()
    for names, vectors_ND in (table for table in tables if len(table[0])):
        # Half precision is several times faster, so it shortlists the rows that are then compared exactly.
        rough_N = torch.mv(torch.from_numpy(np.require(vectors_ND, requirements="W")), half_D).float()
        allowed_N = np.full(len(names), True) if among is None else np.array(pc.is_in(names, among))
        rough_N.masked_fill_(torch.from_numpy(~allowed_N), -torch.inf)
        lowest = rough_N.topk(min(count, len(names))).values[-1] - _ROUNDING
        rows = np.flatnonzero((rough_N >= lowest).numpy() & allowed_N)
        blocks = np.array_split(rows, 1 + len(rows) // _BLOCK)
        exact = np.concatenate([vectors_ND[block].astype(np.float32) @ query_D for block in blocks])
        best = np.argsort(-exact, kind="stable")[:count]
        found += zip(names.take(rows[best]).to_pylist(), exact[best].tolist(), strict=True)
    return sorted(found, key=lambda pair: -pair[1])[:count]


def _select_scored(places: Sequence[Place], family: str) -> list[Place]:
    key = SOURCE_SPECS[family].measuring_stage if family in families_with_records("image", "video") else None
    return [place for place in places if place.asset.key == key]


def _locate_cache(project: Project, scored: Place) -> str:
    name = digest([scored.content, SEARCH_MODEL])[:16]
    return storage.join(project.home, CACHE, str(scored.partition), name)


def _is_cached(project: Project, folder: str) -> bool:
    """Return whether a folder of the cache has a finished output whose embeddings are undamaged."""
    with suppress(DamagedManifestError):
        if manifest := project.find_manifest(folder):
            tables = (one for one in manifest.files if one.path.endswith(_SUFFIX))
            return all(_has_checksum(storage.join(folder, one.path), one) for one in tables)
    return False


def _has_checksum(uri: str, entry: FileEntry) -> bool:
    if not storage.exists(uri):
        return False
    if storage.is_remote(uri):
        return _hash_object(uri, storage.file_info(uri).version) == entry.sha256
    return checksum(Path(uri)) == entry.sha256


@lru_cache(maxsize=1 << 16)
def _hash_object(uri: str, _version: str) -> str:
    """Return the checksum of one version of a remote file, which every page of the gallery asks for."""
    return storage.sha256(uri)


def _list_files(project: Project, outputs: Iterable[Place | str], suffix: str) -> tuple[tuple[str, str], ...]:
    manifests = (
        (one, project.find_manifest(one)) if isinstance(one, str) else (one.folder, one.manifest)
        for one in outputs
    )
    return tuple(
        (storage.join(folder, file.path), file.sha256)
        for folder, manifest in manifests
        for file in (manifest.files if manifest else ())
        if file.path.endswith(suffix)
    )


def _describe_embedded(project: Project, places: Sequence[Place]) -> tuple[bool, Embeddings]:
    """Return whether the outputs of `<family>/embedded` come from the project's own encoder, and the set."""
    first = places[0]
    settings = apply_pins(project.home, first.asset.settings(project.recipe, first.partition))
    assert isinstance(settings, EmbedSettings)
    assert first.manifest is not None
    variant: str = first.manifest.metadata.get(ENCODER, OWN)
    names = {"siglip": "SigLIP", "siglip2": "SigLIP 2", "clip": "CLIP", "dinov2": "DINOv2"}
    name = names.get(variant.partition("/")[0], "the recipe's encoder")
    trained = tuple(first.upstream.get("tokenizer/semantic", ()))
    encoder = None if name == "DINOv2" else (settings.embedding, settings.pretrained, trained)
    return variant == OWN, Embeddings(name, _list_files(project, places, _SUFFIX), encoder=encoder)


@lru_cache(maxsize=1)
def _load_encoder(embedding: str, pretrained: str | None, trained: tuple[str, ...]) -> Embedder:
    from nextscale.jobs.curate.pictures.embedders import open_embedder  # This import loads torch.

    return open_embedder(Embedding.model_validate_json(embedding), pretrained, trained, tower="text")
