# Zensical's settings. site.py adds `nav`, from the index pages, and the redirects.
site_name: nextscale
docs_dir: pages
site_dir: site
validation: {invalid_links: true, invalid_link_anchors: true}
plugins: [search, offline]                      # offline: the site opens from files, without a server
extra: {polyfills: [theme/iframe-worker.js]}    # the search needs it for that; by default it comes from a CDN
extra_css: [theme/tables.css]
theme:
  font: false                                   # no web fonts
  features: [content.code.copy, navigation.footer, navigation.sections, navigation.tabs, search.highlight]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default}
    - {media: "(prefers-color-scheme: dark)", scheme: slate}
markdown_extensions:                            # only what GitHub renders too
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      slugify: {object: pymdownx.slugs.slugify, kwds: {case: lower}}   # GitHub's anchors
