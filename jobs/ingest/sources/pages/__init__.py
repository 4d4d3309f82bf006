"""This package reads web pages as text with images at their positions, for the family `web`.

There are two readers: `folder.py` for Markdown and HTML files, and `tables.py` for OmniCorpus-CC, OBELICS and
MMC4. Both produce *drafts* (`drafts.py`), which are pages whose images are not loaded yet. `loading.py`
completes a draft from files and downloads.

`parse.py` turns a file into a draft, in these steps:

1. `front_matter.py` reads the header, and `site_markup.py` removes the tags of site generators.
2. `markdown_pages.py` converts Markdown to HTML.
3. `html_pages.py` parses the HTML (`html_tree.py`), rewrites formulas and raised text (`notation.py`), and
   removes the boilerplate (`main_content.py`). It then writes the text (`html_tables.py`) and lists the
   images (`image_tags.py`) with their captions (`figures.py`).

`image_paths.py` finds the file that a page refers to.
"""
