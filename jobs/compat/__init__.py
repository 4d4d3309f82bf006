"""Support the checkpoints, packs, listings and cached VLM answers of earlier releases.

You can skip this package on a first reading. `checkpoints/reading.py` calls `pt_checkpoints` to read a
checkpoint of release 0.1.0. `train/start.py` and `train/trainer.py` call `legacy_trainings`, so a training
of that release continues as it began. `vlm/request.py` calls `old_endings` to keep the cache keys of answers
unchanged. `sources/discover.py` calls `earlier_listings` and `earlier_pages` to keep the listing of an
unchanged folder, and `web/documents.py` calls `earlier_pages` for the text that an earlier reader has found.
`fingerprints/places.py` calls `earlier_cards`, so that an edited model card changes no fingerprint. This
package is not a layer of its own: each module belongs to the layer of the folder that calls it.
"""
