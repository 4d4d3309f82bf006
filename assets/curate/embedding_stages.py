"""This module builds the image embedding stages that text-to-image and subject curation share."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from nextscale.assets.checks import EMBEDDINGS, Check, Published, Verdict, no_problems
from nextscale.assets.job_asset import JobAsset, stage
from nextscale.assets.tokenize.tokenizer import semantic_assets
from nextscale.infra.families import SOURCE_SPECS
from nextscale.infra.job import Resources
from nextscale.jobs.curate.pictures.settings import AUTO, Embedding, EmbedSettings
from nextscale.jobs.curate.pictures.thresholds import ENCODER, OWN, thresholds_of, with_thresholds
from nextscale.jobs.recipe import Recipe
from nextscale.model.exports.shipped_models import find_shipped

_MARGIN = 0.1
"""The amount by which `min_similarity` may be below its `auto` value before a check warns.

The `auto` value is the cosine similarity threshold that was measured for the image encoder.
"""


@dataclass(frozen=True)
class StageEncoder:
    """The image encoder of a curation stage: the origin of its weights, and the resources that it needs."""

    inputs: tuple[str, ...] = ()
    """The key of the asset that trains or imports the encoder. The tuple is empty if no asset does."""
    pretrained: str | None = None
    """The value of `tokenizer.semantic.pretrained` if the stage uses that encoder, or else None."""
    resources: Resources = Resources()  # noqa: RUF009  (frozen)

    @classmethod
    def of(cls, recipe: Recipe, embedding: Embedding | None) -> StageEncoder:
        """Return the weights' origin and the resources of the image encoder that `embedding` selects.

        If `embedding` is None, the result has no input assets and no pretrained weights.
        """
        if embedding is None:
            return cls()
        inference, is_semantic = recipe._inference, embedding.encoder.kind == "semantic"
        resources = Resources(workers=inference.workers, gpus=inference.gpus)
        if is_semantic and (made := semantic_assets(recipe)):
            # An encoder that the project trains is usually small, so all CPU cores together are faster than
            # one worker on a GPU.
            if inference.device == "auto" and embedding.aesthetic.kind == "measures":
                resources = Resources(workers=inference.workers)
            return cls(inputs=tuple(asset.key for asset in made), resources=resources)
        return cls(
            pretrained=recipe.tokenizer.semantic.pretrained if is_semantic else None, resources=resources
        )

    def embed(
        self, family: str, settings: EmbedSettings, about: str, before: str, corrected: str
    ) -> JobAsset:
        """Build the asset `<family>/embedded`, which computes an embedding for each image.

        Args:
            about: the asset's description.
            before: the job's usual version.
            corrected: the job's version for a pretrained semantic encoder that does not come with nextscale.
                Outputs of the version `before` have wrongly preprocessed images for such encoders.
        """
        more: dict[str, Any] = {"resources": self.resources, "version": before}
        if self.pretrained is not None and not find_shipped(self.pretrained):
            correction = "images are preprocessed by the pretrained encoder's own processor, not cropped"
            more |= {"version": corrected, "corrections": {corrected: correction}}
        key, inputs = f"{family}/embedded", (SOURCE_SPECS[family].measuring_stage, *self.inputs)
        settings = settings.model_copy(update={"pretrained": self.pretrained})
        return stage(key, "curate.pictures.embed", inputs, settings, about, (EMBEDDINGS,), **more)

    def threshold_checks(self, section: str) -> tuple[Check, ...]:
        """Return the check that warns if `min_similarity` does not suit a pretrained encoder.

        The tuple is empty if an asset of the project provides the encoder.

        Args:
            section: the dotted path of the recipe section that contains `min_similarity`.
        """

        def run(output: Published) -> Verdict:
            limits = getattr(output.settings, "selection", output.settings)
            return _check_similarity_threshold(limits, output.manifest.metadata, f"{section}.min_similarity")

        check = Check("threshold_fits", "The similarity threshold suits the encoder.", run, blocks=False)
        return () if self.inputs else (check,)


def _check_similarity_threshold(limits: Any, metadata: dict[str, Any], setting: str) -> Verdict:
    encoder, given = metadata.get(ENCODER, OWN), limits.min_similarity
    own = with_thresholds(limits.model_copy(update={"min_similarity": AUTO}), metadata).min_similarity
    is_measured = thresholds_of(encoder).is_measured
    problems = []
    if given == AUTO and not is_measured and encoder != OWN:
        guess = f"{setting}=auto is {own:g}, but was not measured for this encoder"
        problems.append(f"{guess}. Check the stage's contact sheets, then set a number")
    # A threshold of -1 switches the filter off, and so is not meant to suit the encoder.
    elif given not in (AUTO, None, -1) and is_measured and given < own - _MARGIN:
        low = f"with this encoder, unrelated images reach a cosine similarity of {given:g}"
        problems.append(f"{low}. Set {setting}=auto, which is {own:g}")
    return no_problems(problems, f"{setting} is {own if given == AUTO else given}")
