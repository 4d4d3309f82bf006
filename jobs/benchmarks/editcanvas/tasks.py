"""Define the taxonomy of EditCanvas: 2 paradigms, 9 categories, and 40 + 16 tasks (paper, appendix B).

The paper's text names only four tasks: adding, removing, replacing and moving an object. We made up the other
52.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass
from typing import Literal

Need = Literal["text", "person"]


@dataclass(frozen=True)
class Category:
    """A category of EditCanvas tasks, which is one column of the paper's Table 11."""

    paradigm: Literal["Edit", "Subject"]
    column: str
    share: float
    """The category's fraction of its paradigm's samples.

    The paper does not state these fractions. Our values reproduce the aggregates of its Table 11.
    """


PARADIGMS = {"Edit": 0.678, "Subject": 0.322}
"""The fraction of all samples that belongs to each paradigm (paper, Figure 25)."""

CATEGORIES = {
    "global": Category("Edit", "Global", 0.18),
    "local": Category("Edit", "Local", 0.50),
    "style": Category("Edit", "Style", 0.05),
    "text": Category("Edit", "Text", 0.20),
    "view": Category("Edit", "View", 0.07),
    "subject_abstract": Category("Subject", "Abs.", 0.35),
    "subject_object": Category("Subject", "Obj.", 0.35),
    "subject_human": Category("Subject", "Hum.", 0.25),
    "subject_style": Category("Subject", "Sty.", 0.05),
}


@dataclass(frozen=True)
class Task:
    """One kind of EditCanvas instruction, such as removing an object."""

    category: str
    name: str
    goal: str
    """The task's goal, as a phrase that completes "An instruction to ..."."""
    opening: str
    """The first words of such an instruction, for a VLM that is too small to write all of it."""
    needs: Need | None = None
    """The content that an image must show to suit this task (`text` or `person`), or None for any image."""


# fmt: off
TASKS = tuple(Task(*row) for row in (
    ("global", "background", "replace the background", "Replace the background with a"),
    ("global", "lighting", "change the lighting", "Change the lighting to"),
    ("global", "weather", "change the weather", "Change the weather to"),
    ("global", "season", "change the season", "Change the season to"),
    ("global", "time_of_day", "change the time of day", "Change the time of day to"),
    ("global", "color_tone", "change the overall color tone", "Give the whole image a"),
    ("global", "depth_of_field", "change what is in focus", "Blur everything except the"),
    ("local", "add", "add one object", "Add a"),
    ("local", "remove", "remove one object", "Remove the"),
    ("local", "replace", "replace one object with another", "Replace the"),
    ("local", "move", "move one object to another place", "Move the"),
    ("local", "resize", "make one object larger or smaller", "Enlarge the"),
    ("local", "rotate", "turn one object", "Rotate the"),
    ("local", "count", "change the number of equal objects", "Add two more"),
    ("local", "color", "change the color of one object", "Change the color of the"),
    ("local", "material", "change the material of one object", "Change the material of the"),
    ("local", "pattern", "put a pattern on one object", "Paint stripes on the"),
    ("local", "shape", "change the shape of one object", "Change the shape of the"),
    ("local", "state", "change the state of one object, such as open, wet or broken", "Make the"),
    ("local", "part", "change one part of an object", "Change the top of the"),
    ("local", "extract", "isolate one object on a plain background", "Cut out the"),
    ("local", "pose", "change a person's pose", "Make the person", "person"),
    ("local", "expression", "change a person's expression", "Make the person look", "person"),
    ("local", "hair", "change a person's hair", "Change the person's hair to", "person"),
    ("local", "clothes", "change a person's clothes", "Dress the person in", "person"),
    ("local", "accessory", "give a person an accessory", "Give the person a", "person"),
    ("local", "age", "make a person older or younger", "Change the person's age to", "person"),
    ("style", "painting", "redraw the image in a style of painting", "Repaint the image in the style of"),
    ("style", "illustration", "redraw the image as a cartoon, sketch or render", "Redraw the image as a"),
    ("text", "add_text", "add a short text, given in quotes", "Write the words"),
    ("text", "remove_text", "remove a text", "Remove the text", "text"),
    ("text", "replace_text", "replace a text with another, given in quotes", "Replace the text", "text"),
    ("text", "text_color", "change the color of a text", "Change the color of the text to", "text"),
    ("text", "font", "change the font of a text", "Change the font of the text to", "text"),
    ("text", "text_size", "make a text larger or smaller", "Enlarge the text", "text"),
    ("text", "move_text", "move a text to another place", "Move the text to the", "text"),
    ("text", "translate", "translate a text into another language", "Translate the text into", "text"),
    ("view", "angle", "show the scene from another angle", "Show the scene from"),
    ("view", "zoom_in", "zoom in on one part", "Zoom in on the"),
    ("view", "zoom_out", "zoom out and show more of the surroundings", "Zoom out to show the"),
    ("subject_abstract", "palette", "reuse the colors for something else", "In these colors, draw a"),
    ("subject_abstract", "texture", "reuse a texture on something else", "With this texture, draw a"),
    ("subject_abstract", "motif", "reuse a motif or logo on something else", "Print this motif on a"),
    ("subject_abstract", "layout", "reuse the composition for other things", "With this layout, draw a"),
    ("subject_abstract", "mood", "reuse the light and mood for another scene", "In this mood, draw a"),
    ("subject_object", "new_scene", "show the main object or animal in a new scene", "Show this object in a"),
    ("subject_object", "in_use", "show the main object in use or in company", "Show this object next to a"),
    ("subject_object", "product", "show the main object in an advertisement", "Advertise this object on a"),
    ("subject_object", "new_view", "show the main object elsewhere, from behind", "Show its back in a"),
    ("subject_object", "toy", "show the main object or animal as a toy", "Show this as a toy on a"),
    ("subject_human", "new_place", "show the person in a new place", "Show this person in a", "person"),
    ("subject_human", "action", "show the person doing something else", "Show this person while", "person"),
    ("subject_human", "role", "show the person in another role", "Show this person working as a", "person"),
    ("subject_human", "portrait", "make a new portrait of the person", "Portray this person with", "person"),
    ("subject_style", "styled_object", "draw another object in the image's style", "In this style, draw a"),
    ("subject_style", "styled_scene", "draw another scene in the image's style", "In this style, show a"),
))
# fmt: on


class Balancer:
    """An assigner of tasks to images, which keeps the categories in the paper's proportions.

    Each category gets one image first. The rest are apportioned by Adams's method.
    """

    def __init__(self, categories: Collection[str]) -> None:
        self._tasks = [task for task in TASKS if task.category in categories]
        self._by_category, self._by_task = Counter[str](), Counter[Task]()

    def assign(self, shown: Collection[Need]) -> Task | None:
        """Assign the most under-represented task that suits an image's content. Return None if none does."""
        fitting = (task for task in self._tasks if task.needs is None or task.needs in shown)
        if task := min(fitting, key=self._rank, default=None):
            self._by_category[task.category] += 1
            self._by_task[task] += 1
        return task

    def _rank(self, task: Task) -> tuple[float, int, bool, int]:
        category = CATEGORIES[task.category]
        filled = self._by_category[task.category] / (category.share * PARADIGMS[category.paradigm])
        # Ties go to the task that suits fewer images, and then to the paradigm that has fewer samples.
        same = sum(
            n for name, n in self._by_category.items() if CATEGORIES[name].paradigm == category.paradigm
        )
        return filled, self._by_task[task], task.needs is None, same
