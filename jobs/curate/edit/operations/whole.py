"""Make synthetic edits that apply to any whole image: lighting, style, text, zoom and viewpoint.

Each edit function takes an RGB image, and returns the edited image, of the same size, and the instruction.

Shapes: H, W pixels; 3 is RGB in 0..255.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable

import cv2
import numpy as np
import numpy.typing as npt
from PIL import Image, ImageOps

from nextscale.jobs.common.media.images import picture_format
from nextscale.jobs.curate.edit.operations.compose import Box, closer
from nextscale.jobs.curate.edit.operations.lettering import write
from nextscale.jobs.curate.edit.operations.made import Made, encode
from nextscale.jobs.curate.edit.operations.material import Material
from nextscale.jobs.curate.edit.operations.names import Name
from nextscale.jobs.curate.edit.operations.wording import say
from nextscale.jobs.curate.edit.settings import SyntheticSettings
from nextscale.jobs.ingest.sources.settings import EditTask

Floats = npt.NDArray[np.float32]
Bytes = npt.NDArray[np.uint8]


def make_whole_edit(
    material: Material, task: EditTask, rng: random.Random, settings: SyntheticSettings
) -> Made:
    """Make a lighting, style, text, zoom or viewpoint edit of a whole image.

    If the image needs no downscaling, its original bytes serve as the image before the edit.

    Raises:
        CannotEditError: the image is too small for text, with the reason `no_room`.
        DecodeError: the image cannot be read.
    """
    picture = material.picture(settings.max_pixels)
    suffix = picture_format(material.data)
    side = settings.synthetic.max_side
    image = picture.copy()
    image.thumbnail((side, side), Image.Resampling.LANCZOS, reducing_gap=3.0)  # This never enlarges.
    before = material.data if image.size == picture.size else encode(image, suffix)
    after, instruction = _MAKERS[task](image, material.name, rng)
    return Made(before, encode(after, suffix), instruction, (material.sample_id,))


def relight(image: Image.Image, rng: random.Random) -> tuple[Image.Image, str]:
    """Change the exposure, shadows or colour temperature at random. Return the image and the instruction."""
    light, *wordings = rng.choice(_LIGHTS)
    amount, strength = rng.choice((("a little ", 0.5), ("", 1.0), ("a lot ", 1.9)))
    lit_HW3 = light(np.asarray(image, np.float32), strength)
    after = Image.fromarray(np.rint(lit_HW3.clip(0, 255)).astype(np.uint8))
    return after, say(rng, *(words.format(amount) for words in wordings))


def expose(pixels_HW3: Floats, stops: float) -> Floats:
    """Change the exposure by `stops`, each of which doubles the light, without clipping highlights."""
    light_HW3 = (pixels_HW3 / 255) ** 2.2
    light_HW3 = 1 - (1 - light_HW3) ** 2**stops if stops > 0 else light_HW3 * 2**stops
    return np.asarray(255 * light_HW3 ** (1 / 2.2), np.float32)


def _lift(pixels_HW3: Floats, strength: float) -> Floats:
    """Brighten the shadows with a gamma curve, which leaves black and white unchanged."""
    return np.asarray(255 * (pixels_HW3 / 255) ** (1 / (1 + 0.5 * strength)), np.float32)


def _warm(pixels_HW3: Floats, strength: float) -> Floats:
    return pixels_HW3 * np.array([1 + 0.12 * strength, 1, 1 - 0.18 * strength], np.float32)


_LIGHTS: list[tuple[Callable[[Floats, float], Floats], *tuple[str, ...]]] = [
    (lambda pixels, n: expose(pixels, 0.9 * n), "Make the picture {}brighter", "Make it {}brighter"),
    (lambda pixels, n: expose(pixels, -1.1 * n), "Make the picture {}darker", "Make it {}darker"),
    (_lift, "Make the dark parts {}brighter", "Make the shadows {}lighter"),
    (_warm, "Make the light {}warmer", "Make the colors {}warmer"),
    (lambda pixels, n: _warm(pixels, -n), "Make the light {}cooler", "Make the colors {}cooler"),
]
"""The lighting edits: each is a function of the pixels and a strength, followed by instruction templates."""


def restyle(image: Image.Image, rng: random.Random) -> tuple[Image.Image, str]:
    """Apply a random style filter, such as sepia or cartoon. Return the image and the instruction."""
    make, *wordings = rng.choice(_STYLES)
    return make(image), say(rng, *wordings)


def grayscale(image: Image.Image) -> Image.Image:
    """Convert an image to greyscale, keeping three RGB channels."""
    return image.convert("L").convert("RGB")


def sepia(image: Image.Image) -> Image.Image:
    """Tint an image in the sepia tones of an old photograph."""
    red, green, blue = (0.393, 0.769, 0.189, 0.0), (0.349, 0.686, 0.168, 0.0), (0.272, 0.534, 0.131, 0.0)
    return image.convert("RGB", (*red, *green, *blue))


def pencil(image: Image.Image) -> Image.Image:
    """Turn an image into a grey pencil sketch."""
    gray, _ = cv2.pencilSketch(_bgr(image), sigma_s=40, sigma_r=0.07, shade_factor=0.06)
    return Image.fromarray(gray).convert("RGB")


def painting(image: Image.Image) -> Image.Image:
    """Turn an image into a painting, with patches of even colour and no fine detail."""
    return _rgb(cv2.pyrMeanShiftFiltering(_bgr(image), sp=10, sr=32))


def inked(image: Image.Image) -> Image.Image:
    """Turn an image into an ink drawing, with soft colours inside dark, uneven outlines."""
    return _rgb(cv2.stylization(_bgr(image), sigma_s=50, sigma_r=0.5))


def cartoon(image: Image.Image) -> Image.Image:
    """Turn an image into a cartoon, with flat colours and black outlines."""
    flat = cv2.pyrMeanShiftFiltering(_bgr(image), sp=8, sr=24)
    gray = cv2.medianBlur(cv2.cvtColor(flat, cv2.COLOR_BGR2GRAY), 7)
    reach = max(9, min(image.size) // 40 | 1)
    lines = cv2.adaptiveThreshold(gray, 255, cv2.ADAPTIVE_THRESH_MEAN_C, cv2.THRESH_BINARY, reach, 7)
    steps = np.asarray(np.rint(flat / 36.43) * 36.43, np.uint8)  # eight levels, including black and white
    return _rgb(cv2.bitwise_and(steps, steps, mask=lines))


def pixel_art(image: Image.Image) -> Image.Image:
    """Turn an image into 24-colour pixel art, with 40 large pixels along its longer side."""
    scale = 40 / max(image.size)
    width, height = (max(1, round(side * scale)) for side in image.size)
    small = image.resize((width, height), Image.Resampling.BOX)
    few = small.quantize(24, dither=Image.Dither.NONE).convert("RGB")
    return few.resize(image.size, Image.Resampling.NEAREST)


def poster(image: Image.Image) -> Image.Image:
    """Posterise an image to four evenly spaced levels per channel."""
    return image.point([round(value / 85) * 85 for value in range(256)] * 3)


def _bgr(image: Image.Image) -> Bytes:
    return np.asarray(cv2.cvtColor(np.asarray(image), cv2.COLOR_RGB2BGR), np.uint8)


def _rgb(pixels: Bytes) -> Image.Image:
    return Image.fromarray(cv2.cvtColor(pixels, cv2.COLOR_BGR2RGB))


_STYLES: list[tuple[Callable[[Image.Image], Image.Image], *tuple[str, ...]]] = [
    (grayscale, "Make the picture black and white", "Turn the picture grayscale", "Remove all color"),
    (sepia, "Make it look like an old sepia photograph", "Give the picture a sepia tone"),
    (pencil, "Turn the picture into a pencil sketch", "Make it look like a pencil drawing"),
    (painting, "Turn the picture into a painting", "Make it look like a soft painting"),
    (inked, "Turn the picture into an ink drawing with colors", "Draw dark ink outlines around everything"),
    (cartoon, "Turn the picture into a cartoon", "Draw this as a cartoon"),
    (pixel_art, "Turn the picture into pixel art", "Make it look like pixel art"),
    (poster, "Posterize the picture", "Turn the picture into a poster with few flat colors"),
]
"""The style edits: each is a filter function, followed by the wordings of its instruction."""


def zoom(image: Image.Image, rng: random.Random) -> tuple[Image.Image, str]:
    """Zoom in on the middle or a corner of an image. Return the new image and the instruction."""
    part = "middle" if rng.random() < 0.6 else rng.choice(list(_PARTS))
    after = closer(image, _PARTS[part], rng.uniform(0.4, 0.65))
    return after, say(
        rng, f"Zoom in on the {part}", f"Zoom into the {part} of the picture", f"Enlarge the {part}"
    )


_PARTS: dict[str, Box] = {
    "middle": (0.5, 0.5),
    "top left": (0.0, 0.0),
    "top right": (1.0, 0.0),
    "bottom left": (0.0, 1.0),
    "bottom right": (1.0, 1.0),
}


def turn(image: Image.Image, rng: random.Random) -> tuple[Image.Image, str]:
    """Mirror, rotate, tilt or crop an image at random. Return the new image and the instruction."""
    return rng.choice((_mirror, _rotate, _tilt, _crop))(image, rng)


def _mirror(image: Image.Image, rng: random.Random) -> tuple[Image.Image, str]:
    text = say(rng, "Mirror the picture", "Flip the picture horizontally", "Swap left and right")
    return ImageOps.mirror(image), text


def _crop(image: Image.Image, rng: random.Random) -> tuple[Image.Image, str]:
    sides = {"left": (0.0, 0.5), "right": (1.0, 0.5), "top": (0.5, 0.0), "bottom": (0.5, 1.0)}
    side, centre = rng.choice(list(sides.items()))
    after = closer(image, centre, rng.uniform(0.65, 0.8))
    return after, say(rng, f"Crop the picture towards the {side}", f"Move in closer towards the {side}")


def _rotate(image: Image.Image, rng: random.Random) -> tuple[Image.Image, str]:
    """Rotate an image by a few degrees, enlarged so that no corner is empty. Also return the instruction."""
    degrees = rng.uniform(4, 9)
    way, angle = rng.choice((("clockwise", -degrees), ("counterclockwise", degrees)))
    sine, cosine = math.sin(math.radians(degrees)), math.cos(math.radians(degrees))
    middle = ((image.width - 1) / 2, (image.height - 1) / 2)
    scale = cosine + sine * max(image.size) / min(image.size)
    matrix = cv2.getRotationMatrix2D(middle, angle, scale)
    pixels = cv2.warpAffine(np.asarray(image), matrix, image.size, **_WARP)
    text = say(rng, f"Rotate the picture a little {way}", f"Turn the picture slightly {way}")
    return Image.fromarray(pixels), text


def _tilt(image: Image.Image, rng: random.Random) -> tuple[Image.Image, str]:
    """Tilt an image in perspective so that its left or right side is nearer. Also return the instruction.

    Anything that moves beyond the frame is cut off.
    """
    side, depth = rng.choice(("left", "right")), rng.uniform(0.14, 0.24)
    width, height = image.size
    inset = depth * height
    # The region that fills the frame afterwards is a trapezoid, shorter on the nearer side.
    left, right = (inset, 0.0) if side == "left" else (0.0, inset)
    shown = np.array([(0, left), (width, right), (width, height - right), (0, height - left)], np.float32)
    whole = np.array([(0, 0), (width, 0), (width, height), (0, height)], np.float32)
    matrix = cv2.getPerspectiveTransform(shown, whole)
    pixels = cv2.warpPerspective(np.asarray(image), matrix, image.size, **_WARP)
    text = say(
        rng,
        f"Tilt the picture so that its {side} side comes nearer",
        f"Show the picture in perspective, with the {side} side nearer",
    )
    return Image.fromarray(pixels), text


_WARP = {"flags": cv2.INTER_CUBIC, "borderMode": cv2.BORDER_REPLICATE}

_MAKERS: dict[EditTask, Callable[[Image.Image, Name | None, random.Random], tuple[Image.Image, str]]] = {
    "lighting": lambda image, _, rng: relight(image, rng),
    "style": lambda image, _, rng: restyle(image, rng),
    "text": write,
    "zoom": lambda image, _, rng: zoom(image, rng),
    "viewpoint": lambda image, _, rng: turn(image, rng),
}
WHOLE_TASKS = frozenset(_MAKERS)
