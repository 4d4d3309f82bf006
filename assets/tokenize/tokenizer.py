"""This module declares the assets that provide and evaluate the image tokenizer (paper 3.1).

The tokenizer is imported, built by fitting a codebook to a pretrained autoencoder, or trained on the curated
images.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from functools import partial
from typing import Literal

from nextscale.assets.checks import Check, Published, Verdict, no_problems
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.tokenize.tokenizer_imports import copy_asset, import_asset
from nextscale.assets.train.training import GPUS, RESUMABLE
from nextscale.infra.job import Resources
from nextscale.infra.outputs.manifest import Output, read_manifest
from nextscale.jobs.common.vlm.settings import fills_captions
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.tokenize.semantic.settings import SemanticSettings
from nextscale.jobs.tokenize.tokenizer.pretrained_names import brings_semantic_encoder
from nextscale.jobs.tokenize.tokenizer.settings import (
    CodebookSettings,
    FaceSettings,
    TokenizerEvaluationSettings,
    TokenizerSettings,
    TokenizerShared,
)
from nextscale.jobs.train.settings import HOW_IT_RUNS
from nextscale.model.levels import Level

Stage = Literal["pixel", "joint", "decoder"]

_DESCRIPTIONS: dict[Stage, str] = {
    "pixel": "The pixel branch alone: a multi-scale VQGAN that initialises the joint training.",
    "joint": "Both branches with shared indices: encodes images to multi-scale tokens, and decodes them.",
    "decoder": "The same codes with a pixel decoder of twice the width and depth, used for generation.",
}

TOLERANCE_DECIBELS = 0.5
"""The PSNR in decibels that the decoder training may lose at a level, compared with the previous training.

Some loss is tolerated because the two trainings see different images.
"""


RISE = 1.1
"""The largest ratio of the semantic encoder's final loss to its initial loss that passes the check.

The losses of single batches differ by more than this ratio.
"""


def semantic_assets(recipe: Recipe) -> list[JobAsset]:
    """Return the asset that trains or imports the semantic encoder, as a list of one.

    The list is empty if `tokenizer.semantic.pretrained` names the encoder.
    """
    if recipe.tokenizer.semantic.pretrained is not None:
        return []
    if (name := recipe.tokenizer.pretrained) and brings_semantic_encoder(name):
        return [import_asset(name, "semantic")]
    # The encoder waits for the captions that a model writes, unless captioning comes after a stage that needs
    # the encoder.
    embedding = recipe.curation.t2i.embedded
    is_written = fills_captions(recipe.vlm) or recipe.curation.t2i.captioner
    waits = is_written and not (embedding and embedding.encoder.kind == "semantic")
    return [
        JobAsset(
            key="tokenizer/semantic",
            group="tokenizer",
            job="nextscale.jobs.tokenize.semantic.train:run",
            area="checkpoints/tokenizer/semantic",
            inputs=("t2i/captioned" if waits else "t2i/filtered", "t2i/scored"),
            drops=recipe.tokenizer.drops,
            settings=lambda recipe, _: SemanticSettings(
                semantic=recipe.tokenizer.semantic,
                preset=recipe.tokenizer.semantic_preset,
                text_tokenizer=recipe.model.text_tokenizer,
            ),
            description="The semantic encoder: a small SigLIP2, trained on images and their captions.",
            checks=(RESUMABLE, LEARNT),
            thresholds={"semantic": HOW_IT_RUNS},
            resources=Resources(gpus=GPUS[recipe.device]),
            version="2",
            freezes=True,
        )
    ]


def assets(recipe: Recipe, curated: Sequence[JobAsset] = ()) -> list[JobAsset]:
    """Return the assets that provide the image tokenizer, followed by the evaluation of its reconstructions.

    The assets import a pretrained tokenizer, fit a codebook to a pretrained autoencoder, or train a tokenizer
    after optional face detection. `curated` holds the recipe's curation assets.
    """
    images = _list_image_datasets(recipe, curated)
    if name := recipe.tokenizer.pretrained:
        imports = [import_asset(name, "joint"), import_asset(name, "decoder")]
        return [*imports, _evaluation(recipe, imports, images)] if images else imports
    if recipe.tokenizer.autoencoder:
        decoder = copy_asset("decoder", "tokenizer/joint")
        return [_codebook(recipe, images), decoder, _evaluation(recipe, [decoder], images)]
    faces: list[JobAsset] = []
    if recipe.tokenizer.face_oversampling > 1:
        faces = [
            JobAsset(
                key="tokenizer/faces",
                group="tokenizer",
                job="nextscale.jobs.tokenize.tokenizer.faces:run",
                area="curated/faces",
                inputs=("t2i/captioned",),
                settings=lambda _, __: FaceSettings(),
                description="Face detection: images with faces are oversampled in tokenizer training.",
                partitioning="drop",
                checks=(EVERY_PICTURE,),
                version="2",
            )
        ]
    before: dict[Stage, tuple[str, ...]] = {
        "pixel": (),
        "joint": ("tokenizer/pixel", *(asset.key for asset in semantic_assets(recipe))),
        "decoder": ("tokenizer/joint",),
    }
    stages = [
        JobAsset(
            key=f"tokenizer/{stage}",
            group="tokenizer",
            job="nextscale.jobs.tokenize.tokenizer.train:run",
            area=f"checkpoints/tokenizer/{stage}",
            inputs=(
                "t2i/captioned",
                *_list_extra_datasets(getattr(recipe.tokenizer, stage).extra_families, curated),
                *(asset.key for asset in faces),
                *before[stage],
            ),
            drops=recipe.tokenizer.drops,
            settings=partial(_settings, stage),
            description=description,
            checks=(PSNR, CODEBOOK_USE, RESUMABLE),
            thresholds={"tokenizer": {"min_psnr", "min_codebook_use", "micro_batch"} | HOW_IT_RUNS},
            resources=Resources(gpus=GPUS[recipe.device]),
            version="3",
            freezes=True,
        )
        if stage in recipe.tokenizer.trainings
        else copy_asset(stage, before[stage][0])
        for stage, description in _DESCRIPTIONS.items()
    ]
    return [*faces, *stages, _evaluation(recipe, [one for one in stages if one.is_training], images)]


def _list_image_datasets(recipe: Recipe, curated: Sequence[JobAsset]) -> tuple[str, ...]:
    """Return the keys of the curated datasets on whose images the tokenizer is fitted and evaluated.

    These are the captioned images. If they may be missing, the images of all sources are used.
    """
    if not recipe.tokenizer.is_frozen or (recipe.sources.t2i and not recipe.may_leave_out("t2i")):
        return ("t2i/captioned",)
    # A dataset that is written about the captioned images would only repeat them.
    own = (one for one in curated if one.tokens and one.has_images and "t2i/captioned" not in one.inputs)
    return tuple(one.key for one in own)


def _list_extra_datasets(families: Sequence[str], curated: Sequence[JobAsset]) -> list[str]:
    """Return the keys of the curated datasets with images of these families, except `t2i/captioned`."""
    datasets = (one.key for one in curated if one.tokens and one.has_images)
    return [key for key in datasets if key != "t2i/captioned" and key.partition("/")[0] in families]


def _codebook(recipe: Recipe, images: tuple[str, ...]) -> JobAsset:
    return JobAsset(
        key="tokenizer/joint",
        group="tokenizer",
        job="nextscale.jobs.tokenize.tokenizer.fit:run",
        area="checkpoints/tokenizer/joint",
        inputs=images,
        drops=recipe.tokenizer.drops,
        settings=lambda recipe, _: CodebookSettings(
            autoencoder=str(recipe.tokenizer.autoencoder),
            codebook_size=recipe.tokenizer.codebook_size,
            level=recipe.levels[recipe.tokenizer_levels[0]],
        ),
        description="A published autoencoder, frozen, with a multi-scale codebook fitted to its latents.",
        resources=Resources(gpus=GPUS[recipe.device], without_workers=True),
        is_import=True,
        freezes=True,
    )


def _evaluation(recipe: Recipe, measured: list[JobAsset], images: tuple[str, ...]) -> JobAsset:
    is_pretrained = recipe.tokenizer.is_frozen
    regression = (NO_REGRESSION,) if recipe.tokenizer.decoder else ()
    return JobAsset(
        key="evaluation/tokenizer",
        group="evaluation",
        job="nextscale.jobs.tokenize.tokenizer.assess:run",
        area="evals/tokenizer",
        inputs=(*images, *(asset.key for asset in measured)),
        drops=recipe.tokenizer.drops,
        settings=lambda recipe, _: TokenizerEvaluationSettings(
            evaluation=recipe.tokenizer_evaluation,
            levels={
                name: recipe.levels[name]
                for name in recipe.tokenizer_evaluation.levels or recipe.tokenizer_levels
            },
            vgg16=recipe.tokenizer.vgg16,
            min_psnr=recipe.tokenizer.min_psnr if is_pretrained else None,
        ),
        description="Reconstruction quality on held-out images, by stage and resolution (Table 12).",
        checks=(_SUITS_DATA,) if is_pretrained else regression,
        thresholds={"min_psnr": True},
        resources=Resources(gpus=GPUS[recipe.device], without_workers=True),
        version="2",
    )


def _settings(stage: Stage, recipe: Recipe, _partition: str | None) -> TokenizerSettings:
    tokenizer = recipe.tokenizer
    levels: list[Level] = [recipe.levels[name] for name in tokenizer.levels]
    return TokenizerSettings(
        stage_name=stage,
        stage=getattr(tokenizer, stage),
        tokenizer=TokenizerShared(**tokenizer.model_dump(include=set(TokenizerShared.model_fields))),
        level=levels[0] if isinstance(tokenizer.level, str) else levels,
        pretrained=tokenizer.semantic.pretrained if stage == "joint" else None,
    )


def _check_minimum(name: str, output: Published) -> Verdict:
    """Check that the metric `name` in the manifest is at least the recipe's `tokenizer.min_<name>`."""
    value = float(output.manifest.metadata[name])
    floor = getattr(output.settings.tokenizer, f"min_{name}")
    # NaN counts as too small.
    passed = math.isfinite(value) and value >= floor
    why = f"{name} is {value:.4g}, the minimum is {floor:g}"
    return Verdict(passed, why, {"floor": floor, name: str(value)})


def _check_loss_did_not_rise(output: Published) -> Verdict:
    figures = output.manifest.metadata
    first, last = float(figures["first"]["loss"]), float(figures["last"]["loss"])
    found, chance = float(figures["retrieval"]), float(figures["retrieval_chance"])
    why = f"loss from {first:.3f} to {last:.3f}; held-out retrieval accuracy is {found:.1%}, "
    why += f"chance is {chance:.1%}"
    # An encoder trained on few images generalises poorly, so retrieval accuracy is reported but not required.
    # The loss need not fall either: an encoder that continues from trained weights does not improve in a few
    # steps.
    return Verdict(last <= RISE * first, why, {"retrieval": found, "chance": chance})


def _check_every_image(output: Published) -> Verdict:
    (folder,) = output.inputs["t2i/captioned"]
    curated, counts = read_manifest(folder).counts.kept, output.manifest.counts
    paths = output.manifest.paths(".parquet")
    keys = [(r["sample_id"], r["member"]) for p in paths for r in output.table(p).to_pylist()]
    problems = []
    if not len(keys) == counts.total == curated:
        problems.append(f"{curated} images were curated, {counts.total} counted, {len(keys)} listed")
    if len(set(keys)) != len(keys):
        problems.append(f"{len(keys) - len(set(keys))} images are listed twice")
    return no_problems(problems, counts.describe(), pictures=len(keys))


def _no_regression(output: Published) -> Verdict:
    measured = output.manifest.metadata
    earlier = "joint" if "joint" in measured else "pixel"
    decoder = measured["decoder"]
    problems = []
    for level, before in measured[earlier].items():
        after = decoder[level]
        if any(before[name] != after[name] for name in ("codebook_use", "perplexity")):
            problems.append(f"{level}: the decoder training changed which codes occur")
        if not after["psnr"] >= before["psnr"] - TOLERANCE_DECIBELS:
            psnr = f"{after['psnr']:.2f} dB after {before['psnr']:.2f} dB"
            problems.append(f"{level}: {psnr} in the {earlier} training")
    figures = {f"psnr {level}": str(decoder[level]["psnr"]) for level in decoder}
    return no_problems(problems, ", ".join(f"{k} {v}" for k, v in figures.items()), **figures)


def _suits_data(output: Published) -> Verdict:
    floor, rows = output.settings.min_psnr, output.manifest.metadata["decoder"]
    psnr = {level: float(row["psnr"]) for level, row in rows.items()}
    sheets = Output(output.folder).pictures()
    garbled = [
        f"level {level}: the tokenizer cannot reconstruct {row['garbled']} of {row['pictures']} images, "
        "so the model cannot learn to generate them. "
        f"See {sheets.get(f'reconstructions-{level}', output.folder)}. "
        "For photographs, use --recipe finetune --set model.pretrained=flowers-v2, or --recipe photos"
        for level, row in rows.items()
        if 2 * row.get("garbled", 0) > row["pictures"]
    ]
    problems = [
        f"level {level}: {value:.1f} dB is below tokenizer.min_psnr, {floor:g}; this tokenizer may not suit "
        "these images"
        for level, value in psnr.items()
        if not value >= floor
    ]
    figures = {f"psnr {level}": f"{value:.2f}" for level, value in psnr.items()}
    return no_problems([*garbled, *problems], ", ".join(f"{k} {v}" for k, v in figures.items()), **figures)


_SUITS_DATA = Check("psnr_floor", "The tokenizer can reconstruct your images.", _suits_data, blocks=False)
PSNR = Check(
    "psnr_floor",
    "Reconstructions of held-out images reach the minimum PSNR.",
    partial(_check_minimum, "psnr"),
)
CODEBOOK_USE = Check(
    "codebook_use", "Held-out images use enough of the codebook.", partial(_check_minimum, "codebook_use")
)
LEARNT = Check("learnt", "The contrastive loss did not rise during training.", _check_loss_did_not_rise)
EVERY_PICTURE = Check("every_picture", "Every curated image was examined once.", _check_every_image)
NO_REGRESSION = Check(
    "no_regression", "The larger decoder uses the same codes, and reconstructs no worse.", _no_regression
)
