"""Curation and synthesis of image editing data (paper 5.3).

An *edit* is one or more input images, an instruction and the resulting image. Its *task* is the kind of
change, such as `add` or `style`, and its *subset* is the part of the source dataset that it comes from.

Read the stages in order. `score.py` measures each edit, `match.py` filters by size and instruction, and
`judge.py` classifies the task and rates the result. `subsets.py` finds the subsets with too many bad edits,
`audit.py` writes the good edits as documents, and `mix.py` balances the tasks. `synthetic.py` makes further
edits from curated images, and `in_context.py` builds few-shot documents from the mix. Each stage's catalogue
has a row for every edit that the stage received.

Without a VLM, an edit is judged by its pixels: `pairs.py` and `comparison.py` measure the change, and
`changes.py` decides whether it suits the task.
"""
