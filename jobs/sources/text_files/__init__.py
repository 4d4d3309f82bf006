"""Readers of text files under every source and prompt file: lines, delimited tables, JSON records."""
