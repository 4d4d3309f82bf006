"""Curation of text-to-image data, from raw images to captioned training documents.

The stages run in this order: `score.py` measures the images, `filter.py` applies thresholds and removes
duplicates, and `select.py` optionally filters by aesthetic score and embedding. `main_subject/` optionally
crops photos. `topics.py` and `balance.py` then rebalance the topics, `deduplicate.py` removes copies of
images in earlier drops, and `caption.py` writes the documents. Read `score.py` and `filter.py` first. Each
stage's catalogue has a row for every record that the stage received.
"""
