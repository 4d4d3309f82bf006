"""The image operations that make synthetic edits, with their instructions, from curated images.

Read `plan.py` first: it chooses a task for each input image, or *material* (see `material.py`). A *cut-out*
is an object on a transparent background, which `cutouts.py` adds, removes, moves or recolours. `whole.py`
edits entire images, for example their lighting or style. A *scene* is an image of the synthetic shapes
dataset, which the oracle edits exactly.
"""
