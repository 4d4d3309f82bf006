"""Apply the text checks of `curation.check_texts` to the records of every family.

`jobs/common/media/text_checks` judges one text. Here, `findings.py` turns its results into catalogue
columns, and `shared_texts.py` compares the captions of a whole drop.
"""
