"""Code that the pages of several places share.

`snapshot.py` reads the state of a home, and `home_models.py` finds its models. `commands.py` runs the
`nextscale` commands that the pages start.
"""
