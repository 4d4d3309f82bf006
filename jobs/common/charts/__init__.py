"""Render the charts and contact sheets that jobs store as previews of their outputs.

Start with `style.py`, which has the colours, fonts and size-limited encoding that all previews share.
`bars.py`, `bands.py` and `fractions_chart.py` plot numbers with matplotlib. `sheets.py` lays out *sheets*:
grids of labelled images or texts, in square *cells*. Most functions return the bytes of a PNG or WebP image.
`previews.py` decodes the images for a sheet, with a grey tile in place of an image that fails.
"""
