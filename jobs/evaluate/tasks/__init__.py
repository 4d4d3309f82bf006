"""Score a model on every task of the synthetic scenes, before and after training: `evaluation/<stage>/tasks`.

`solve.py` lets a model solve the examples of `jobs/sample_data/scenes/`, `sheet.py` draws the first results,
and `run.py` is the job.
"""
