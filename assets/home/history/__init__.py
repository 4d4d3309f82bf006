"""What a home holds besides the outputs of its current recipe, and how these differ.

`origins` records what each output was made from, `stored` finds every output whatever its recipe, and
`causes` says why one is stale. `repeats` keeps a training from being repeated for newer code alone.
"""
