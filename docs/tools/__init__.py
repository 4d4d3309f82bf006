"""Tools that generate the reference pages (`make reference`) and build the documentation site (`make docs`).

Read `reference.py` first: it lists every generated file and the function that produces it. `site.py` builds
the site, and `markdown.py` has the helpers that the page generators share.
"""
