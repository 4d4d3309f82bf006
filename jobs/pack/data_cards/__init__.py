"""Write a training stage's data card: its documents, their sources and licences, and the filters applied.

Start with `run.py`, the job behind the asset `cards/<stage>`. `card.py` combines the recipe's description
(`settings.py`) with counts from the outputs (`contents.py`), and `markdown.py` renders the result. A
*portion* is a set of documents with its own token share in the stage's mixture. A *forgotten* record is one
that was excluded from the packs on request.
"""
