"""Redaction, which replaces e-mail addresses and phone numbers in the texts of curated documents.

Read `apply.py` first: it applies the recipe's `curation.redact` while documents are written. `find.py` has
the patterns that locate addresses and numbers. `lookalikes.py` tells code from addresses, and
`measurements.py` tells sizes from phone numbers.
"""
