"""Generate the synthetic dataset of coloured shapes, and verify images of it from their pixels.

Start with `world.py`. A *scene* is one to four shapes on a plain background, determined by a seed and an
index. A shape's *kind* is its form, such as `circle`, and its *look* is its kind and colour, in some places
with its size. A *truth* (`truth.py`) is a list of checkable claims about an image, which `verify.py` tests
against the shapes that `find.py` detects.

`source.py` offers the dataset as sources: captioned images, edits, albums with a shared subject, videos,
texts and dialogues. `prompts.py` has the evaluation prompts, and `oracle.py` answers curation's questions
without a model. `tasks.py` has test examples of every task, whose results `checks.py` judges.
`one_shape.py` and `one_shape_tasks.py` do the same for the simpler scenes that the demo trains on.
"""
