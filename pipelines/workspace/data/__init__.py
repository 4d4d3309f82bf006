"""Count, search, compare and correct the curated data of a home."""
