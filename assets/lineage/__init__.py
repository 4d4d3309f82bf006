"""This package traces a source record to the checkpoints that were trained on it, and back.

It implements `nextscale trace` and `nextscale forget`. Everything is read from the manifests and catalogues
that the stages write anyway, so there is no separate index that could become outdated. Only `purge.py` and
`forget.remove_packs` change the home.

Read `trace.py` first. A purge also searches by checksums (`by_content.py`), and checks its own work
(`remaining_copies.py`). The package uses these terms:

- A *record* is a raw item in a source, identified by its location or name.
- A *sample* is a record or a curated document, identified by a hash of its content, the sample id.
- A *fate* is the outcome of a record at one curation stage.
- To *forget* a record is to exclude it from future packs. To *purge* it also deletes its stored images.
"""
