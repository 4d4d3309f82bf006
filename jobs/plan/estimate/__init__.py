"""Estimate a recipe's time, cost and memory in advance, for `nextscale plan`. See docs/reference/gpus.md.

For time and cost, start with `work.py`. It computes each asset's *work*: the records that it reads and its
*passes* through networks (`networks.py`). `curation_work.py` and `token_bytes.py` do that for curation and
stored tokens. `keep_rates.py` curates a sample of each source, to tell how many records each step keeps.
`hours.py` converts work to hours and money, with each job's measured *rate* (`rates.py`), and `advice.py`
says how to shorten a slow asset.

For memory, start with `memory_fit.py`. It *fits* a job to the GPUs by choosing settings that the recipe
leaves unset. A *load* (`loads.py`) is the memory model of one kind of a job's processes, and a *need* is its
peak memory for given settings. A *card* is a GPU model (`gpu_cards.py`).
"""
