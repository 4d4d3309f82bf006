"""Per-record scores and captions that are computed by plug-ins, either built in or written by the user.

Read `run.py` first: it calls a plug-in on every usable record of a drop and stores one value per record.
`inputs.py` supplies each family's images and texts, and `join.py` adds the stored scores to the table that a
filter stage uses. `builtin_settings.py` lists the built-in scores, such as NSFW, licence and language. A
*label* is a text that a built-in score returns with its number, such as the detected language.
"""
