"""A toy family of comics: each line of a text is followed by one panel."""
