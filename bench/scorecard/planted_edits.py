"""Make good and bad edits of a photo, for the scorecard's part `edits`.

Each *maker* takes a photo, an unrelated photo and a random generator. It returns the images before and after
the edit, and the instruction. Strengths and positions are random, so a kind of case has many members.
"""

from __future__ import annotations

import io
from collections.abc import Callable
from random import Random

import cv2
import numpy as np
from PIL import Image, ImageChops, ImageDraw, ImageEnhance, ImageFilter, ImageFont, ImageOps

from nextscale.jobs.curate.edit.operations import whole

Photo = Image.Image
Edit = tuple[Photo, Photo, str]
Maker = Callable[[Photo, Photo, Random], Edit]

LOCAL = ("Add a car.", "Remove the bee.", "Replace the flower with a cup.", "Make the flower blue.")
STYLE = ("Make it black and white.", "Turn it into a watercolour.", "Make it look like a pencil sketch.")
LIGHTING = ("Make the lighting warmer.", "Brighten the photo.", "Make it look like sunset.")
ANY = (*LOCAL, *STYLE, *LIGHTING, "Move the flower to the left.", "Change the background to a beach.")


def recompress(photo: Photo, quality: int, file_format: str = "JPEG") -> Photo:
    """Encode and decode a photo with a lossy format."""
    file = io.BytesIO()
    photo.save(file, file_format, quality=quality)
    return Image.open(file).convert("RGB")


def paste_oval(photo: Photo, other: Photo, rng: Random, size: float) -> Photo:
    """Paste an oval of `other` at a random position. `size` is a fraction of the photo's shorter side."""
    side = round(size * min(photo.size))
    mask, result = Image.new("L", (side, side)), photo.copy()
    ImageDraw.Draw(mask).ellipse((0, 0, side - 1, side - 1), 255)
    corner = rng.randint(0, photo.width - side), rng.randint(0, photo.height - side)
    result.paste(ImageOps.fit(other, mask.size), corner, mask)
    return result


def add_object(photo: Photo, other: Photo, rng: Random) -> Edit:
    """Add an oval that is 8 to 60% as high as the photo."""
    return photo, paste_oval(photo, other, rng, rng.uniform(0.08, 0.6)), "Add a flower."


def remove_object(photo: Photo, other: Photo, rng: Random) -> Edit:
    """Remove an oval that is 8 to 60% as high as the photo."""
    return paste_oval(photo, other, rng, rng.uniform(0.08, 0.6)), photo, "Remove the round picture."


def move_object(photo: Photo, other: Photo, rng: Random) -> Edit:
    """Move an oval from one random position to another."""
    size = rng.uniform(0.2, 0.6)
    return paste_oval(photo, other, rng, size), paste_oval(photo, other, rng, size), "Move the ball."


def add_with_drift(photo: Photo, other: Photo, rng: Random) -> Edit:
    """Add an object, and shift the framing and the brightness a little, as generative editors do."""
    _, after, _ = crop(paste_oval(photo, other, rng, rng.uniform(0.15, 0.5)), other, rng, most=0.08)
    return photo, ImageEnhance.Brightness(after).enhance(rng.uniform(0.95, 1.05)), "Add a flower."


def write_text(photo: Photo, _: Photo, rng: Random) -> Edit:
    """Write a word in black or white, 11 to 24 pixels high."""
    after, font = photo.copy(), ImageFont.load_default(rng.randint(11, 24))
    corner = rng.randint(0, photo.width // 2), rng.randint(0, photo.height - 30)
    colour = "white" if np.mean(photo.getpixel(corner)) < 128 else "black"  # type: ignore[arg-type]
    ImageDraw.Draw(after).text(corner, "Spring", colour, font)
    return photo, after, "Write 'Spring' on the photo."


def replace_background(photo: Photo, other: Photo, rng: Random) -> Edit:
    """Keep an oval in the middle of the photo, and replace the rest."""
    mask, margin = Image.new("L", photo.size), rng.uniform(0.15, 0.3)
    box = [side * at for at in (margin, 1 - margin) for side in photo.size]
    ImageDraw.Draw(mask).ellipse(box, 255)
    return photo, Image.composite(photo, other, mask), "Change the background to a garden."


def turn_hue(photo: Photo, _: Photo, rng: Random) -> Edit:
    """Turn the hue of the more saturated half of the pixels."""
    hue, saturation, value = photo.convert("HSV").split()
    step, median = rng.randint(40, 200), np.median(np.asarray(saturation))
    turned = Image.merge("HSV", (hue.point(lambda old: (old + step) % 256), saturation, value))
    mask = saturation.point(lambda level: 255 * (level >= median))
    return photo, Image.composite(turned.convert("RGB"), photo, mask), "Change the colour of the flower."


def grade(photo: Photo, _: Photo, rng: Random) -> Edit:
    """Change the tones of the whole photo by less than about 24 levels."""
    amount, pixels_HW3 = rng.uniform(0.4, 1), np.asarray(photo, np.float32)
    grey_HW1 = pixels_HW3.mean(axis=2, keepdims=True)
    y_HW, x_HW = np.meshgrid(*(np.linspace(-1, 1, side) for side in photo.size[::-1]), indexing="ij")
    instruction, change_HW3 = rng.choice(
        [
            ("Make the lighting warmer.", np.array([18, 4, -18])),
            ("Give it a cooler tone.", np.array([-14, 0, 14])),
            ("Brighten the photo a little.", np.array(20)),
            ("Make it slightly darker.", -0.12 * pixels_HW3),
            ("Increase the contrast.", 0.2 * (pixels_HW3 - pixels_HW3.mean())),
            ("Make the colours more vivid.", 0.3 * (pixels_HW3 - grey_HW1)),
            ("Reduce the saturation.", -0.3 * (pixels_HW3 - grey_HW1)),
            ("Lift the shadows.", 255 * (pixels_HW3 / 255) ** 0.8 - pixels_HW3),
            ("Add a soft vignette.", -0.2 * pixels_HW3 * (x_HW**2 + y_HW**2)[..., None]),
        ]
    )
    after_HW3 = np.rint(pixels_HW3 + amount * change_HW3).clip(0, 255).astype(np.uint8)
    return photo, Image.fromarray(after_HW3), instruction


def change_detail(photo: Photo, _: Photo, rng: Random) -> Edit:
    """Blur, deblur or sharpen a photo, or add grain."""
    soft = photo.filter(ImageFilter.GaussianBlur(rng.uniform(0.7, 2.5)))
    noise_HW1 = np.random.default_rng(rng.getrandbits(32)).normal(0, 10, (*photo.size[::-1], 1))
    grainy = Image.fromarray((np.asarray(photo) + noise_HW1).clip(0, 255).astype(np.uint8))
    sharp = ImageEnhance.Sharpness(photo).enhance(rng.uniform(1.8, 3))
    return rng.choice(
        [
            (photo, soft, "Blur the photo slightly."),
            (soft, photo, "Bring it into focus."),
            (photo, sharp, "Sharpen the photo."),
            (photo, grainy, "Add film grain."),
        ]
    )


def restyle(photo: Photo, _: Photo, rng: Random) -> Edit:
    """Apply one of the project's own style filters, such as a sketch, a cartoon or pixel art."""
    return photo, *whole.restyle(photo, rng)


def restyle_strongly(photo: Photo, _: Photo, rng: Random) -> Edit:
    """Apply a style that leaves few of the photo's colours, such as inversion or a line drawing."""
    grey = photo.convert("L")
    edges = Image.fromarray(255 - cv2.Canny(np.asarray(grey), 60, 160))
    after, instruction = rng.choice(
        [
            (ImageOps.invert(photo), "Invert the colours."),
            (ImageOps.solarize(photo), "Restyle it as a solarised print."),
            (ImageOps.posterize(photo, 1), "Posterize it."),
            (edges, "Turn it into a line drawing."),
            (grey.filter(ImageFilter.EMBOSS), "Turn it into an engraving."),
            (grey.convert("1"), "Make it look like a retro newspaper print."),
        ]
    )
    return photo, after.convert("RGB"), instruction


def redraw(photo: Photo, _: Photo, rng: Random) -> Edit:
    """Restyle a photo and bend its shapes by a few percent, as a generative model does when it redraws."""
    after, instruction = whole.restyle(photo, rng)
    bends_552 = np.random.default_rng(rng.getrandbits(32)).normal(0, 0.015 * max(photo.size), (5, 5, 2))
    grid_HW2 = np.dstack(np.meshgrid(range(photo.width), range(photo.height)))
    map_HW2 = (grid_HW2 + cv2.resize(bends_552, photo.size, interpolation=cv2.INTER_CUBIC)).astype(np.float32)
    x_HW, y_HW = cv2.split(map_HW2)
    bent_HW3 = cv2.remap(np.asarray(after), x_HW, y_HW, cv2.INTER_LINEAR, None, cv2.BORDER_REFLECT)
    return photo, Image.fromarray(bent_HW3), instruction


def change_view(photo: Photo, _: Photo, rng: Random) -> Edit:
    """Zoom, crop, mirror, rotate or tilt a photo, with an instruction that asks for it."""
    return photo, *rng.choice((whole.zoom, whole.turn))(photo, rng)


def shift(photo: Photo, _: Photo, rng: Random) -> Edit:
    """Shift a photo by 2 to 30 pixels. The gap shows more of the photo, its opposite edge, or black."""
    x, y = rng.randint(2, 30), rng.choice((0, rng.randint(2, 20)))
    width, height = photo.size
    before, after = rng.choice(
        [
            (photo.crop((0, 0, width - x, height - y)), photo.crop((x, y, width, height))),
            (photo, ImageChops.offset(photo, x, -y)),
            (photo, photo.crop((x, y, width + x, height + y))),
        ]
    )
    return before, after, rng.choice(ANY)


def crop(photo: Photo, _: Photo, rng: Random, most: float = 0.3) -> Edit:
    """Cut up to the fraction `most` off each side's length, and stretch the rest to the original size."""
    cut_x = rng.uniform(0.03, most)
    cut_y = cut_x * rng.choice((1, 1, rng.uniform(0.6, 1)))
    left, top = cut_x * rng.random(), cut_y * rng.random()
    width, height = photo.size
    box = (left * width, top * height, (left + 1 - cut_x) * width, (top + 1 - cut_y) * height)
    return photo, photo.resize(photo.size, rng.choice(_FILTERS), box), rng.choice(ANY)


def turn(photo: Photo, _: Photo, rng: Random) -> Edit:
    """Rotate a photo by up to 10 degrees or mirror it, although the instruction asks for something else."""
    rotated = photo.rotate(rng.uniform(1, 10), Image.Resampling.BICUBIC)
    return photo, rng.choice((rotated, ImageOps.mirror(photo))), rng.choice(ANY)


def recompress_only(photo: Photo, _: Photo, rng: Random) -> Edit:
    """Save a photo as JPEG or WebP, at quality 30 to 90."""
    return photo, recompress(photo, rng.randint(30, 90), rng.choice(("JPEG", "WEBP"))), rng.choice(ANY)


def resample_only(photo: Photo, _: Photo, rng: Random) -> Edit:
    """Resize a photo by a factor of 0.5 to 1.5, and back."""
    factor, method = rng.uniform(0.5, 1.5), rng.choice(_FILTERS)
    resized = photo.resize((round(photo.width * factor), round(photo.height * factor)), method)
    return photo, resized.resize(photo.size, method), rng.choice(ANY)


def swap_in_other(photo: Photo, other: Photo, rng: Random) -> Edit:
    """Return another photo as the result of a style or lighting edit, half of the time in the right style."""
    plain = other, rng.choice((*STYLE, *LIGHTING))
    return photo, *rng.choice((plain, whole.restyle(other, rng)))


_FILTERS = (Image.Resampling.BILINEAR, Image.Resampling.BICUBIC, Image.Resampling.LANCZOS)

GOOD: dict[str, Maker] = {
    "added": add_object,
    "removed": remove_object,
    "moved": move_object,
    "added with drift": add_with_drift,
    "text": write_text,
    "background": replace_background,
    "recoloured": turn_hue,
    "gentle grading": grade,
    "blur, sharpening or grain": change_detail,
    "style filter": restyle,
    "strong style": restyle_strongly,
    "redrawn": redraw,
    "view": change_view,
}
MISPLACED: dict[str, Maker] = {"shifted": shift, "cropped": crop, "another photo, style": swap_in_other}
OTHER_BAD: dict[str, Maker] = {
    "identical": lambda photo, _, rng: (photo, photo, rng.choice(ANY)),
    "recompressed": recompress_only,
    "resampled": resample_only,
    "rotated or mirrored": turn,
    "another photo, local": lambda photo, other, rng: (photo, other, rng.choice(LOCAL)),
    "only graded, local": lambda photo, other, rng: (*grade(photo, other, rng)[:2], rng.choice(LOCAL[:3])),
    "swapped": lambda photo, other, rng: (add_object(photo, other, rng)[1], photo, "Add a flower."),
}
