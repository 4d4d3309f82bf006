"""The curation scorecard: precision, recall and cost of curation's decisions on real data with known truth.

Read `run.py` first. Each *part* (such as `videos.py`, `edits.py` or `pages.py`) plants cases in real
data, runs `nextscale run` and other tools on them, and counts the right and wrong decisions with the helpers
of `scoring.py`. The data is split into a part for tuning and a part for the reported score.
"""
