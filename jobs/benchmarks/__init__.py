"""Run the benchmarks of the paper's section 6 on a trained model.

An image benchmark takes three jobs: `prompts.py` reads the official prompts, `draw.py` generates the images,
and `score.py` scores and aggregates them. `lmms.py` runs the tasks of lmms-eval in a single job. Read
`suite.py` first. `suites/` has the code that is specific to each benchmark, and `paper/` has the paper's
tables.

Terms of this package:

- A *suite* is the protocol of one benchmark: how to read its prompts, parse answers and aggregate scores.
- A *case* is one prompt, with the *questions* that the scorer is asked about each of its images.
- A *group* is a category of cases, and a *column* is one reported score, as in the paper's tables.
- A *scorer* is a detector, an official script, a plug-in or a *judge*, which is a VLM that follows a rubric.
"""
