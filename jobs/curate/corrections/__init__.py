"""This package applies a user's corrections to a family's curated documents.

A *correction* rejects a record, keeps it against a filter, or changes its text. `log.py` defines the file in
which a home stores them. `run.py` is the stage `<family>/corrected`, and `restore.py` builds the documents of
the records that are kept against a filter. `follow.py` finds a corrected record after an edit has changed its
sample id. `texts.py` cleans the new texts, and `labels.py` updates the topics. `scope.py` finds the
corrections that can change a drop.

The stage comes after all other curation, and the tokenizer does not read it. A correction therefore changes
no quota, brings back no duplicate, and leaves the codes of all other images valid.
"""
