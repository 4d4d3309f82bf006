"""Pack tokenised documents into sequences of equal compute, in an order that the seed determines.

Read `run.py` first, and then `plan.py`; `packers.py` has the packing algorithms. The job is a distributed
shuffle in six steps: `scatter`, `measure`, `assign` and `catalogue` plan with a few numbers per document, and
`split` and `write` then move the token rows. Each step consists of work units that are retried alone.
Before them, `sides.py` chooses the held-out documents. A large packing on an object store also runs `regroup`
before `write`.

Terms:

- A *pack* is a packed sequence. It is limited by a *token cap* and by a compute *budget* in FLOPs.
- A document's *cost* is the FLOPs of its forward pass. It depends on its tokens and its *pairs*, the number
  of query-key pairs that its attention mask allows.
- A *mixture* gives each *portion*, a family or a subset of one, a fraction of the tokens.
- A *window* is a random subset of the documents that is planned on its own.
- A *piece* is a part of a plain text that is too long for a pack; see `long_texts.py`. It is packed and
  counted as a document.
- A *cut key* is a hash of a document's id. If only part of a portion is needed, the documents with the lowest
  cut keys are used. A `Cut` records how much.
- A *place* is the position of one copy of a document in a pack.
- A *bucket* is a range of consecutive packs that one work unit writes.
- A *forgotten* document is one that `nextscale forget` has taken down.
"""
