"""An index of earlier drops, in which a new drop looks up its images without a pass over the others.

It is made from their `data/looks.parquet` when it is first needed, and can be removed at any time.
"""
