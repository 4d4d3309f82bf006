"""Let transformers' `AutoModel` and `AutoProcessor` load an export.

Importing `nextscale` calls `registration.py`. The other modules import transformers, and are loaded on
demand.
"""
