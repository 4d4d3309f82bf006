"""Generate the edits of synthetic scenes, with one function for each editing task.

Start with `edit.py`, which defines an edit and its *claims*: checkable statements about the edited image.
`shapes.py` edits individual shapes, and `pictures.py` edits the whole image. `refer.py` finds *targets*, the
shapes that an instruction can name unambiguously.
"""
