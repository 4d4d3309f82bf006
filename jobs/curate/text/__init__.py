"""Curation of text-only data (paper 5.5).

Read the three stages in order. `score.py` computes quality statistics and a MinHash signature for each text.
`filter.py` applies Gopher's rules and removes duplicates within a drop. `mix.py` combines all drops by the
recipe's weights and writes the documents. A *subset* is a named part of the source that has a weight in the
mix. `measures.py` has the statistics, and `documents.py` has the work unit that writes the documents.
"""
