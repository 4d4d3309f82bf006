"""Write the model card of an exported model: its training data, its image quality and its limitations."""

from __future__ import annotations

import math
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pyarrow.compute as pc
from huggingface_hub import ModelCard, ModelCardData

from nextscale import __version__
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.infra.system.url_secrets import remove_url_secrets
from nextscale.jobs.common.models.card_settings import Card
from nextscale.jobs.common.training.checkpoints.reading import continued_runs
from nextscale.jobs.common.training.reporting.progress import read_progress
from nextscale.jobs.common.training.reporting.run_files import measurements
from nextscale.jobs.evaluate.metrics_table import as_markdown
from nextscale.jobs.recipe import Recipe
from nextscale.model.exports.exported import Exported, Training
from nextscale.model.exports.shipped_models import find_shipped
from nextscale.model.hub import is_hub_name, split_name

PICTURES = ("tokens/scale_1", "pictures")
"""The columns of the training metrics that count a step's images.

`tokens/scale_1` counts them because each image has exactly one token at the first scale.
"""

OFTEN_WRONG = 0.5
"""The accuracy below which the card warns that the model often fails at a kind of prompt."""

_INPUTS = {
    "residual": "The input to each scale is the previous scale's codes (NextFlow's residual inputs).",
    "accumulated": "The input to each scale is the sum of all previous scales, as in VAR (accumulated "
    "inputs, not NextFlow's residual inputs).",
}

_TEMPLATE = """\
---
{{ card_data }}
---

# {{ name }}

A transformer with its image tokenizer. It generates text token by token, and images scale by scale.
Trained with nextscale {{ version }}, recipe `{{ recipe }}`. Data sources: {{ sources | join(", ") }}.
{%- if start %} The first stage was initialised from {{ start }}.{% endif %}

{{ inputs }}
{%- if autoencoder %}

Its tokenizer is a codebook on the frozen autoencoder `{{ autoencoder }}`, whose licence also applies.
{%- endif %}
{%- if base %}

This folder contains only a LoRA adapter. It needs the base model {{ base }}, named in `adapter_config.json`.
{%- endif %}

```
nextscale generate {{ prompt }} --model {{ folder }}
```

In Python, it needs only the package `nextscale-model{{ "[autoencoder]" if autoencoder else "" }}`:

```python
import nextscale  # This registers the model with transformers.
from transformers import AutoModel

model = AutoModel.from_pretrained({{ python_folder }}, device_map="auto")
model.generate({{ python_prompt }}, seed=0)[0].save("image.png")
```

| stage | steps | target images | tokens | hours | held-out loss | commit |
|---|---|---|---|---|---|---|
{% for row in trainings -%}
| {{ row | join(" | ") }} |
{% endfor %}
{%- if accuracy %}
Accuracy is the share of generated images that match their prompt exactly, verified from the pixels, with a
95% confidence interval. Chance is the accuracy of random images of the same kind.

| prompts | accuracy | interval | chance | images |
|---|---|---|---|---|
{% for row in accuracy -%}
| {{ row | join(" | ") }} |
{% endfor %}
{%- endif %}
{%- if scores %}
## Scores and memorisation

{{ scores }}
{%- endif %}
{%- if credits or data_cards %}
## Data

{% for credit in credits -%}
- {{ credit }}
{% endfor %}
{%- if data_cards -%}
- Sources, licences and filters for each stage: {{ data_cards | join(", ") }}.
{% endif %}
{%- endif %}
## Limitations

- It is limited to the content of its training images, at about {{ side }}x{{ side }} pixels.
{%- if words %}
- It has seen {{ "" if autoencoder else "no photographs, and " }}only {{ words }} distinct English words, \
which `generate.json` lists.
{%- endif %}
{%- if refines %}
- `--refine` decodes with its diffusion decoder, which this card does not evaluate.
{%- if backbone %} It needs {{ backbone }}, whose licence also applies.{% endif %}
{%- endif %}
{%- if wrong %}
- **Often wrong**: {{ wrong | join(", ") }}.
{%- endif %}
{%- for limit in limits %}
- {{ limit }}
{%- endfor %}
- This card does not evaluate editing, captioning or interleaved generation, which take longer to learn.

"""


def model_card(
    name: str,
    recipe: Recipe,
    settings: Exported,
    evaluation: str | None,
    base: str | None = None,
    metrics: str | None = None,
    data_cards: Mapping[str, str] = {},
    autoencoder: str | None = None,
) -> str:
    """Return the text of a model card, as Markdown with Hugging Face metadata.

    Args:
        evaluation: the output folder of `evaluation/<stage>/fixed_prompts`, if there is one.
        base: the base model that the export needs, if the export is only a LoRA adapter.
        metrics: the output folder of `evaluation/<stage>/metrics`, if there is one.
        data_cards: the stage of each data card, by the card's path in the export.
        autoencoder: the name and revision of the pretrained autoencoder that the tokenizer uses, if any.
    """
    judged = read_manifest(metrics).metadata if metrics else {}
    figures = read_manifest(evaluation).metadata if evaluation else {}
    accuracy: dict[str, float] = figures.get("accuracy", {})
    data = ModelCardData(library_name="nextscale", pipeline_tag="text-to-image", tags=["next-scale"])
    stated, prompts = recipe.card or Card(), recipe.evaluation.prompts
    example = "a caption like those of its images" if prompts == "captions" else "a red circle"
    own = prompts[0] if isinstance(prompts, list) and prompts else None
    data.license = stated.license
    start = base or _start(recipe)
    if start and "/" in start and not find_shipped(start) and is_hub_name(start):
        data.base_model = split_name(start)[0]
    card = ModelCard.from_template(
        data,
        template_str=_TEMPLATE,
        name=name,
        folder=shlex.quote(f"./{name}"),
        version=__version__,
        recipe=recipe.name,
        sources=sorted({f"`{source.kind}`" for source in recipe.sources.given().values()}),
        start=_format_model_name(_start(recipe)),
        base=_format_model_name(base),
        autoencoder=autoencoder,
        inputs=_INPUTS[recipe.model.input_features],
        prompt=shlex.quote(own) if own else f'"{example}"',
        python_folder=repr(f"./{name}"),
        python_prompt=repr(own or example),
        # In an older recipe, this asset name may belong to a benchmark, whose results have other keys.
        scores=as_markdown(judged) if {"scores", "missing"} <= judged.keys() else "",
        credits=settings.credits,
        data_cards=[f"[{stage}]({quote(path)})" for path, stage in data_cards.items()],
        limits=stated.limits,
        trainings=[_row(training) for training in settings.trainings],
        side=math.isqrt(settings.levels[settings.level].pixels),
        refines=settings.refinement is not None,
        backbone=_format_model_name(getattr(settings.refinement.backbone, "pretrained", None))
        if settings.refinement
        else "",
        words=len(settings.words or ()),
        accuracy=[_accuracy(tag, figures) for tag in accuracy],
        wrong=[_words(tag) for tag, share in accuracy.items() if share < OFTEN_WRONG],
    )
    return remove_url_secrets(str(card.content))


def _start(recipe: Recipe) -> str | None:
    """Return the name of the weights that the first stage was initialised from, or None if from scratch."""
    first = next(iter(recipe.stages.values()))
    return first.start_from or recipe.model.pretrained


def _format_model_name(name: str | None) -> str:
    """Format the name of a model for the card, shortening an absolute path that others could not use."""
    if not name:
        return ""
    path = Path(name)
    return (
        f"`{Path(*path.parts[-2 if path.name == 'transformer' else -1 :]) if path.is_absolute() else name}`"
    )


def read_training(folder: str, step: int | None = None) -> Training:
    """Summarise a `training/<stage>` output: its steps, images, tokens, hours, commit and held-out loss.

    If `step` is given, the summary covers the training only up to that checkpoint.
    """
    whole = measurements(folder)
    assert whole is not None
    metrics = whole[:step]
    held_out = (
        metrics["loss/held_out"].drop_null().to_pylist() if "loss/held_out" in metrics.column_names else []
    )
    progress = read_progress(folder)
    seconds = sum(one.spent for one in map(read_progress, continued_runs(folder)) if one)
    return Training(
        stage=folder.rstrip("/").split("/")[-2],
        steps=len(metrics),
        pictures=sum(pc.sum(metrics[name]).as_py() for name in PICTURES if name in metrics.column_names),
        tokens=int(pc.sum(metrics["tokens"]).as_py()) if "tokens" in metrics.column_names else 0,
        hours=round(seconds / 3600 * len(metrics) / len(whole), 3) if seconds else None,
        commit=progress.commit if progress else None,
        loss=held_out[-1] if held_out else None,
    )


def _row(training: Training) -> list[str]:
    return [
        training.stage,
        *(f"{count:,}" for count in (training.steps, training.pictures, training.tokens)),
        "" if training.hours is None else f"{training.hours:.1f}",
        "" if training.loss is None else f"{training.loss:.3f}",
        training.commit or "",
    ]


def _accuracy(tag: str, figures: dict[str, Any]) -> list[str]:
    between = " to ".join(f"{end:.2f}" for end in figures["interval"].get(tag, []))
    return [
        _words(tag),
        f"{figures['accuracy'][tag]:.2f}",
        between,
        f"{figures['chance'][tag]:.3f}",
        str(figures["samples"][tag]),
    ]


def _words(tag: str) -> str:
    return tag.replace("_", " ")
