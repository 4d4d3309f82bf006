"""Tokenise curated documents into text ids and image codes once, before training (*extraction*).

Read `run.py` first, which is the job. It gives each curated tar to a worker (`unit.py`), which decodes the
images (`prepare.py`), encodes them (`codes.py`) and builds one Parquet row per document (`encode.py`).
`find_used.py` is a second job, which estimates the fraction of the documents that training will need.

Terms:

- A *predicted* image is one that the model learns to generate. Other images are only read, as conditioning.
- *Self-correction* (paper 2.2) samples some input codes of a predicted image, and makes its targets correct
  them. An image therefore has both *inputs* and *targets*.
- A *view* is the encoding of one crop and flip of an image. The *canvas* is the larger size from which the
  crops are cut.
- A *refusal* records why a document has no tokens.
- A *span* is a range of the documents in a tar.
- A document's *pairs* are the query-key pairs that its attention mask allows.
"""
