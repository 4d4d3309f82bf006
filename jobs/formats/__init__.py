"""Write and read curated documents, tokens and packs; see docs/formats.md."""
