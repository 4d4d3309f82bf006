"""This package reads web pages as text with images at their positions, for the family `web`.

There are two readers: `folder.py` for Markdown and HTML files, and `tables.py` for OmniCorpus-CC, OBELICS and
MMC4. Both produce *drafts* (`drafts.py`), which are pages whose images are not loaded yet. `loading.py`
completes a draft from files and downloads.

`parse.py` turns a file into a draft. `markdown_pages.py` converts Markdown to HTML, and `html_pages.py`
extracts the content of HTML, with the help of `navigation.py` and `image_tags.py`. `image_paths.py` finds the
file that a page refers to.
"""
