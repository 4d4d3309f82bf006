"""Reproduce the settings that release 0.1.0 hashed into each asset's fingerprint.

Its functions take the raw values of the recipe that the release stored. The module describes a past release,
so its behaviour must never change.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from nextscale.assets.partitions import level_of
from nextscale.infra.outputs.manifest import digest

Values = dict[str, Any]

_VERSIONS = {
    "3": "t2i/scored subject/scored",
    "2": "t2i/fetched subject/fetched edit/fetched understanding/fetched t2i/topics t2i/captioned "
    "subject/confirmed edit/scored edit/judged edit/subsets edit/mixed understanding/written "
    "understanding/checked text tokens",
    "4": "packs",
}
"""The asset keys or key prefixes that had each job version in release 0.1.0. All others had version 1."""

_VLM_SPEED = (
    "base_url api_key concurrency requests_per_minute timeout retry_wait input_price output_price engines "
    "batch_size min_answered"
)
_TASKS = "add remove replace recolour move resize background lighting zoom viewpoint text style"
_FETCH = {
    "max_bytes": 50_000_000,
    "connections": 32,
    "per_host": 4,
    "timeout": 20.0,
    "attempts": 3,
    "redirects": 5,
    "private_addresses": False,
    "respect_noai": True,
    "contact": "",
    "max_errored": 0.5,
    "round": 0,
}
_OWN_EMBEDDING = {"encoder": {"kind": "semantic"}, "aesthetic": {"kind": "measures"}}
_WEIGHTS = {"pretrained", "text_tokenizer", "vgg16", "inception", "weights", "clip"}


def version_of(key: str) -> str:
    """Return the version that an asset's job had in release 0.1.0."""
    names = {key, key.partition("/")[0]}
    return next((version for version, keys in _VERSIONS.items() if names & set(keys.split())), "1")


def source_of(recipe: Values, family: str) -> Values:
    """Return a family's source settings from a raw 0.1.0 recipe, resolving a reference to another family."""
    source: Values | str = recipe["sources"][family]
    return recipe["sources"][source] if isinstance(source, str) else source


def settings_of(
    recipe: Values, key: str, partition: str | None, locate: Callable[[str], str] = str
) -> Values:
    """Return the settings that release 0.1.0 hashed into the fingerprint of an output.

    Args:
        locate: a function that returns the path of the model weights with a given name.

    Raises:
        KeyError: the release had no such asset.
    """
    kind, _, name = key.partition("/")
    if name == "fetched":
        pace = "connections per_host contact max_errored"
        settings = {"source": _with_fetch(source_of(recipe, kind), lambda fetch: _without(fetch, pace))}
    elif kind in _CURATION:
        settings = _CURATION[kind](recipe, recipe["curation"][kind])[name]()
    elif kind == "tokenizer" or key == "evaluation/tokenizer":
        settings = _tokenizer(recipe, recipe["tokenizer"], name)
    elif kind == "tokens":
        settings = _tokens(recipe, partition)
    else:
        settings = _of_stage(recipe, kind, name.partition("/")[0])
    places = {name: locate(name.removeprefix("local-dir:")) for name in _weights(settings)}
    versions = {name: version for name, place in places.items() if (version := _file_versions(place))}
    return settings | {"seed": recipe["seed"]} | ({"weight_versions": versions} if versions else {})


def _t2i(recipe: Values, own: Values) -> dict[str, Callable[[], Values]]:
    source, topics, captions = _after_fetch(recipe, "t2i"), own["topics"], own["captions"]
    by_picture = topics["by"] == "picture"
    embedding = own["embedding"] or _OWN_EMBEDDING
    is_own = embedding["encoder"]["kind"] == "semantic"
    encoder = {
        "embedding": embedding,
        "pretrained": recipe["tokenizer"]["semantic"]["pretrained"] if is_own else None,
    }
    return {
        "scored": lambda: source | _only(own["filters"], "max_bytes max_pixels"),
        "filtered": lambda: _only(own, "filters duplicates"),
        "embedded": lambda: source | _only(own["filters"], "max_pixels") | encoder,
        "selected": lambda: _only(own, "selection"),
        "topics": lambda: (
            {"topics": topics, "order": list(topics["taxonomy"])}
            | (encoder if by_picture else dict.fromkeys(encoder))
        ),
        "balanced": lambda: _only(own, "balance"),
        "captioned": lambda: (
            source | {"captions": captions, "vlm": _vlm(recipe) if captions["by"] == "vlm" else None}
        ),
    }


def _subject(recipe: Values, own: Values) -> dict[str, Callable[[], Values]]:
    source, words = _after_fetch(recipe, "subject"), own["words"] if recipe["vlm"]["kind"] == "source" else {}
    return {
        "scored": lambda: source | _only(own["filters"], "max_bytes max_pixels"),
        "embedded": lambda: source | _only(recipe["tokenizer"]["semantic"], "pretrained"),
        "grouped": lambda: _only(own, "filters duplicates max_group"),
        "candidates": lambda: _only(own, "min_similarity max_similarity pairs_per_picture"),
        "confirmed": lambda: source | {"vlm": _vlm(recipe), "words": words},
    }


def _edit(recipe: Values, own: Values) -> dict[str, Callable[[], Values]]:
    source = {"source": source_of(recipe, "edit")}
    asked = {name: _vlm(recipe) if own[name] == "vlm" else {"kind": "source"} for name in ("judge", "tasks")}
    max_changed = own["max_changed"] if own["judge"] == "measured" else None
    limits = {"min_score": own["min_score"], "max_changed": max_changed}
    target = {task: own["target"].get(task, 0.0) for task in _TASKS.split()}
    return {
        "scored": lambda: source | _only(own, "limits"),
        "size_matched": lambda: _only(own, "filters"),
        "judged": lambda: source | asked,
        "subsets": lambda: limits | _only(own, "max_bad min_judged"),
        "audited": lambda: source | limits,
        "synthetic": lambda: (
            _only(own, "synthetic") | {"target": target} | _only(own["limits"], "max_pixels")
        ),
        "mixed": lambda: _only(own, "target met"),
    }


def _understanding(recipe: Values, own: Values) -> dict[str, Callable[[], Values]]:
    source = {"source": source_of(recipe, "understanding")}
    return {
        "read": dict,
        "written": lambda: _only(own, "rewritten knowledge inverted text_rich") | {"vlm": _vlm(recipe)},
        "checked": lambda: source | _only(own["dialogues"], "max_bytes max_pixels"),
        "dialogues": lambda: source | _only(own, "dialogues"),
    }


def _text(recipe: Values, own: Values) -> dict[str, Callable[[], Values]]:
    source = {"source": source_of(recipe, "text")}
    return {
        "scored": lambda: source | _only(own, "max_bytes"),
        "filtered": lambda: _only(own, "filters duplicates"),
        "mixed": lambda: source | _only(own, "max_bytes weights"),
    }


_CURATION = {"t2i": _t2i, "subject": _subject, "edit": _edit, "understanding": _understanding, "text": _text}


def _tokenizer(recipe: Values, own: Values, name: str) -> Values:
    levels, level = recipe["levels"], recipe["levels"][own["level"]]
    if name == "faces":
        return {}
    if name == "semantic":
        return _only(own, "semantic preset") | _only(recipe["model"], "text_tokenizer")
    if name == "tokenizer":
        evaluation = recipe["tokenizer_evaluation"]
        evaluated = {one: levels[one] for one in evaluation["levels"] or [own["level"]]}
        return {"evaluation": evaluation, "levels": evaluated, "train_level": level, "vgg16": own["vgg16"]}
    shared = "preset level batch_size workers checkpoint_every ema losses vgg16 face_oversampling"
    return {
        "stage_name": name,
        "stage": own[name],
        "tokenizer": _only(own, shared),
        "level": level,
        "pretrained": own["semantic"]["pretrained"] if name == "joint" else None,
    }


def _tokens(recipe: Values, partition: str | None) -> Values:
    if partition is None:  # Only text is unpartitioned.
        return _only(recipe["model"], "text_tokenizer") | {"level_name": None, "level": None}
    return _only(recipe["model"], "text_tokenizer context_mode") | {
        "tokens": _only(recipe["tokens"], "self_correction device"),
        "level_name": level_of(partition),
        "level": recipe["levels"][level_of(partition)],
    }


def _of_stage(recipe: Values, kind: str, name: str) -> Values:
    stage, model = recipe["stages"][name], recipe["model"]
    packs = {
        "stage_name": name,
        "mixture": stage["mixture"],
        "packing": _without(stage["packing"], "min_balance"),
        "forgotten": sorted(int(sample, 16) for sample in recipe["forgotten"]),
    }
    evaluation = {"evaluation": recipe["evaluation"], "level": recipe["levels"][stage["level"]]}
    own = {"packs": packs, "training": {"stage_name": name, "stage": stage}, "evaluation": evaluation}
    return own[kind] | {"model": model}


def _only(values: Values, names: str) -> Values:
    return {name: values[name] for name in names.split()}


def _without(values: Values, names: str) -> Values:
    return {name: value for name, value in values.items() if name not in names.split()}


def _vlm(recipe: Values) -> Values:
    return _without(recipe["vlm"], _VLM_SPEED)


def _after_fetch(recipe: Values, family: str) -> Values:
    return {"source": _with_fetch(source_of(recipe, family), lambda _: _FETCH)}


def _with_fetch(source: Values, change: Callable[[Values], Values]) -> Values:
    if "parts" in source:
        return source | {"parts": {name: _with_fetch(one, change) for name, one in source["parts"].items()}}
    return source | {"fetch": change(source["fetch"])} if "fetch" in source else source


def _weights(settings: Values, section: str = "") -> Iterator[str]:
    for name, value in settings.items():
        if isinstance(value, dict):
            yield from _weights(value, name)
        elif isinstance(value, str) and (name in _WEIGHTS or (section, name) == ("encoder", "model")):
            yield value


def _file_versions(name: str) -> str | None:
    """Return a hash of the sizes and modification times of local weight files, or None if there are none.

    A model on the Hugging Face Hub has no local path, and so gives None.
    """
    place = Path(name).expanduser()
    if not place.exists():
        return None
    files = sorted(file for file in place.rglob("*") if file.is_file()) if place.is_dir() else [place]
    stats = [(file.relative_to(place).as_posix(), file.stat()) for file in files]
    return digest([(path, stat.st_size, stat.st_mtime_ns) for path, stat in stats])[:16]
