"""Decide whether an edited scene is right in every region: what should change, and what should stay.

An edit's `Truth` lists shapes, but says little about their positions, and nothing about their colours under
another lighting. So the check also compares each shape of the result with the correct image.
"""

from __future__ import annotations

import itertools
import math
import re
from collections.abc import Iterable, Sequence
from typing import cast

from PIL import Image

from nextscale.jobs.sample_data.scenes.checks import MAX_DRIFT, Parts, list_images
from nextscale.jobs.sample_data.scenes.editing.pictures import find_light, light_color, list_lit_colors
from nextscale.jobs.sample_data.scenes.find import Found, Region, find_shapes
from nextscale.jobs.sample_data.scenes.truth import RELATIONS, Relation, Truth, holds
from nextscale.jobs.sample_data.scenes.verify import judge
from nextscale.jobs.sample_data.scenes.world import BACKGROUNDS, COLORS, place_name

_BESIDE = re.compile(rf"\b({'|'.join(RELATIONS)}) the ([a-z ]+)")
"""The end of an instruction that places a new shape relative to another, such as `above the red star`."""


def check_edit(
    before: Image.Image, instruction: str, target: Image.Image, truth: Truth, result: Parts
) -> bool:
    """Return whether a result's last image is a correct edit of `before`, of which `target` is an example.

    The image must confirm `truth`. Each of its shapes must also have the look and the position of a shape of
    the target. An added or moved shape may be anywhere that the instruction allows. A written word must have
    the right colour and height in the image, but its spelling is not read.
    """
    images = list_images(result)
    if not images:
        return False
    found = find_shapes(images[-1])
    if not all(claim.passed for claim in judge(found, truth)):
        return False
    old, wanted = find_shapes(before), find_shapes(target)
    if truth.tag == "lighting":
        return _check_lighting(old, instruction, found)
    if truth.tag == "text":
        return _check_word(old, wanted, found)
    changed = [one for one in wanted.regions if not _has_rested(one, old.regions)]
    # A swap changes two shapes, and determines both positions.
    free = changed[0] if truth.tag in ("add", "move") and len(changed) == 1 else None

    def matches(expected: Region, region: Region) -> bool:
        if expected is free:  # The relation of a moved shape is one of the truth's claims.
            is_placed = truth.tag == "move" or _is_added_as_told(old, instruction, expected, region)
        else:
            is_placed = _is_near(expected, region)
        return is_placed and _looks_alike(expected, region)

    orders = itertools.permutations(found.regions) if len(found.regions) == len(wanted.regions) else ()
    return any(all(map(matches, wanted.regions, order, strict=False)) for order in orders)


def _check_lighting(old: Found, instruction: str, found: Found) -> bool:
    """Return whether the background and every shape have stayed in place, and have the requested lighting.

    As everywhere, a measured colour counts as the nearest candidate. The background's candidates are its
    colours under every light. A shape's candidates are its old colour, and all colours under the right light.
    """
    light = find_light(instruction)
    if light is None:
        return False
    ground = BACKGROUNDS[old.background]
    if not _is_nearest(found.background_rgb, light_color(light, ground), [ground, *list_lit_colors(ground)]):
        return False
    palette = [light_color(light, color) for color in COLORS.values()]
    return all(
        any(
            _is_near(shape, region)
            and (shape.kind, shape.size) == (region.kind, region.size)
            and _is_nearest(region.rgb, light_color(light, COLORS[shape.color]), [shape.rgb, *palette])
            for region in found.regions
        )
        for shape in old.regions
    )


def _check_word(old: Found, wanted: Found, found: Found) -> bool:
    """Return whether the shapes have rested, and all other regions look like letters of the target's word."""
    letters, written = (
        [one for one in image.regions if not _has_rested(one, old.regions)] for image in (wanted, found)
    )
    return all(_has_rested(one, found.regions) for one in old.regions) and all(
        any(one.color == letter.color and abs(one.y - letter.y) < MAX_DRIFT for letter in letters)
        for one in written
    )


def _is_added_as_told(old: Found, instruction: str, expected: Region, region: Region) -> bool:
    """Return whether a new shape is beside the shape that the instruction names, or in the target's cell."""
    beside = _BESIDE.search(instruction)
    if beside is None:
        return place_name(region.x, region.y) == place_name(expected.x, expected.y)
    relation, words = cast(Relation, beside[1]), set(beside[2].split()) - {"shape"}
    named = (one for one in old.regions if words <= {one.kind, one.color, one.size})
    return any(holds(relation, region.x - one.x, region.y - one.y) for one in named)


def _is_nearest(rgb: Sequence[float], right: Sequence[float], candidates: Iterable[Sequence[float]]) -> bool:
    return all(math.dist(rgb, right) <= math.dist(rgb, other) for other in candidates)


def _has_rested(region: Region, others: Iterable[Region]) -> bool:
    return any(_is_near(region, other) and _looks_alike(region, other) for other in others)


def _is_near(first: Region, second: Region) -> bool:
    return math.hypot(first.x - second.x, first.y - second.y) < MAX_DRIFT


def _looks_alike(first: Region, second: Region) -> bool:
    """Return whether two regions have the same look. An unknown kind, such as an outline, has no size."""
    is_same_size = first.kind is None or first.size == second.size
    return is_same_size and (first.kind, first.color) == (second.kind, second.color)
