"""The benchmarks of the paper's section 6, in three jobs: `prompts`, `draw`, `score`; or in one, `lmms`.

`suites/` has what is particular to each benchmark, `paper/` the paper's tables.
"""
