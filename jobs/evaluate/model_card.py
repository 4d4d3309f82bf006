"""The model card of an exported model: what it was trained on, how well it draws, and what it fails at."""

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
from nextscale.infra import storage
from nextscale.infra.manifest import read_manifest, read_table
from nextscale.jobs.evaluate._report import as_markdown
from nextscale.jobs.fingerprints._shipped import find_shipped
from nextscale.jobs.models._card_settings import Card
from nextscale.jobs.models.exported import Exported, Training
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.train.checkpoints import continued_runs
from nextscale.jobs.train.progress import read_progress
from nextscale.jobs.train.publish import METRICS
from nextscale.model._hub import is_hub_name, split_name

PICTURES = ("tokens/scale_1", "pictures")
"""What counts the pictures of a step, each of which has one token of the first scale."""

OFTEN_WRONG = 0.5
"""Accuracy below which the card warns of a kind of prompt."""

_INPUTS = {
    "residual": "Each scale reads the codes of the scale before it: the paper's residual inputs.",
    "accumulated": "Each scale reads the sum of all scales before it, as in VAR: accumulated inputs, not the "
    "paper's residual ones.",
}

_TEMPLATE = """\
---
{{ card_data }}
---

# {{ name }}

A transformer that reads and writes text token by token and pictures scale by scale, with its image tokenizer.
Trained with nextscale {{ version }}, recipe `{{ recipe }}`. Its data: {{ sources | join(", ") }}.
{%- if start %} The first stage started from {{ start }}.{% endif %}

{{ inputs }}
{%- if base %}

This folder holds a LoRA alone. It needs its base, {{ base }}, which `adapter_config.json` names.
{%- endif %}

```
nextscale generate {{ prompt }} --model {{ folder }}
```

| training | steps | pictures drawn | tokens | hours | loss of held-out documents | commit |
|---|---|---|---|---|---|---|
{% for row in trainings -%}
| {{ row | join(" | ") }} |
{% endfor %}
{%- if accuracy %}
Accuracy is the share of pictures that show exactly what their prompt asks for, judged from pixels alone, with
95% intervals. Chance is what random pictures of the same kind reach.

| prompts | accuracy | interval | chance | pictures |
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
- Sources, licences and filters of each training: {{ data_cards | join(", ") }}.
{% endif %}
{%- endif %}
## What it cannot do

- It knows only what its training pictures show, at about {{ side }}x{{ side }} pixels.
{%- if words %}
- It has seen no photographs, and has read only {{ words }} English words, which `generate.json` lists.
{%- endif %}
{%- if refines %}
- `--refine` draws with its diffusion decoder, which this card does not measure.
{%- if backbone %} It needs {{ backbone }}, whose licence applies to it.{% endif %}
{%- endif %}
{%- if wrong %}
- **Often wrong**: {{ wrong | join(", ") }}.
{%- endif %}
{%- for limit in limits %}
- {{ limit }}
{%- endfor %}
- This card does not measure edits, descriptions or stories. They take longer to learn than drawing.

"""


def model_card(
    name: str,
    recipe: Recipe,
    settings: Exported,
    evaluation: str | None,
    base: str | None = None,
    metrics: str | None = None,
    data_cards: Mapping[str, str] = {},
) -> str:
    """The text of a card, in Markdown with metadata for Hugging Face.

    Args:
        evaluation: that of `evaluation/<stage>/fixed_prompts`, if there is one.
        base: the model that it needs, if the export is a LoRA alone.
        metrics: the folder of `evaluation/<stage>/metrics`, if there is one.
        data_cards: their stages, by their paths in the export.
    """
    judged = read_manifest(metrics).metadata if metrics else {}
    figures = read_manifest(evaluation).metadata if evaluation else {}
    accuracy: dict[str, float] = figures.get("accuracy", {})
    data = ModelCardData(library_name="nextscale", pipeline_tag="text-to-image", tags=["next-scale"])
    stated, prompts = recipe.card or Card(), recipe.evaluation.prompts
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
        start=_named(_start(recipe)),
        base=_named(base),
        inputs=_INPUTS[recipe.model.input_features],
        prompt=shlex.quote(prompts[0]) if isinstance(prompts, list) and prompts else '"a red circle"',
        # An older recipe may have a benchmark of that name.
        scores=as_markdown(judged) if {"scores", "missing"} <= judged.keys() else "",
        credits=settings.credits,
        data_cards=[f"[{stage}]({quote(path)})" for path, stage in data_cards.items()],
        limits=stated.limits,
        trainings=[_row(training) for training in settings.trainings],
        side=math.isqrt(settings.levels[settings.level].pixels),
        refines=settings.refinement is not None,
        backbone=_named(getattr(settings.refinement.backbone, "pretrained", None))
        if settings.refinement
        else "",
        words=len(settings.words or ()),
        accuracy=[_accuracy(tag, figures) for tag in accuracy],
        wrong=[_words(tag) for tag, share in accuracy.items() if share < OFTEN_WRONG],
    )
    return str(card.content)


def _start(recipe: Recipe) -> str | None:
    """What the first stage started from."""
    first = next(iter(recipe.stages.values()))
    return first.start_from or recipe.model.pretrained


def _named(name: str | None) -> str:
    """Weights by name: paths of this machine tell others nothing."""
    if not name:
        return ""
    path = Path(name)
    return (
        f"`{Path(*path.parts[-2 if path.name == 'transformer' else -1 :]) if path.is_absolute() else name}`"
    )


def read_training(folder: str) -> Training:
    """What a finished `training/<stage>` tells of itself."""
    found = read_manifest(folder)
    metrics = read_table(storage.join(folder, METRICS))
    progress = read_progress(folder)
    seconds = sum(one.spent for one in map(read_progress, continued_runs(folder)) if one)
    return Training(
        stage=found.asset.removeprefix("training/"),
        steps=found.metadata["steps"],
        pictures=sum(pc.sum(metrics[name]).as_py() for name in PICTURES if name in metrics.column_names),
        tokens=found.metadata.get("tokens_seen", 0),
        hours=round(seconds / 3600, 3) if seconds else None,
        commit=progress.commit if progress else None,
        loss=found.metadata["last"].get("loss/held_out"),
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
