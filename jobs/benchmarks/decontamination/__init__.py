"""Find training records that overlap a benchmark, so that curation can reject them.

`index.py` builds an *index* of each benchmark, with its prompts and the perceptual signatures of its images.
`run.py`, the file to read first, computes the curation score `builtin:benchmarks` by searching these indexes.
An image's *look* is its signature: the perceptual hash and the other measures that deduplication compares.
"""
