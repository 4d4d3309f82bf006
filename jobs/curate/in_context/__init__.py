"""The family of in-context edits, whose documents show example edits before the edit to generate.

The family has no source. Its only stage, `edit/in_context.py`, composes the documents from curated edits.
"""
