"""Scripts that write the datasets for recipes, tutorials and benchmarks.

Each `*_data.py` file writes one dataset. Read `hearts_data.py` first, which is the simplest. The other
`emoji_*.py` modules are parts of `emoji_data.py`. In them, a *thing* is one named emoji, and a *scene* is an
arrangement of one or two things on a background.
"""
