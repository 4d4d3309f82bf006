"""Describe the catalogue columns of the family `web`, and advise on its rejections."""

from nextscale.jobs.curate.text import glossary as text

_PAGES = {
    "bytes": "Size of the page's text and images.",
    "text_bytes": "Length of the text in UTF-8.",
    "navigation_characters": "Length of the menus, footers and hidden text that were left out of the page.",
    "dropped_markup": "The name of each template tag, directive or comment that was left out of the page.",
    "pictures": "The name, checksum, format, size and position in the text of each image.",
    "lost_images": "The reason for each of the page's images that was not loaded or decoded.",
    "dropped_images": "The reason for each image that was dropped from the page.",
    "pieces": "The pieces into which the page is cut.",
    "page": "The name of the page that the piece was cut from.",
    "parents": "The id of the page that the piece was cut from.",
    "text_start": "The number of bytes of the page's text before the piece.",
    "content_hash": "A hash of the piece's text and images, which copies in other pages share.",
    "width": "Width of the piece's smallest image, in pixels.",
    "height": "Height of the piece's smallest image, in pixels.",
}

COLUMNS = {"*": text.COLUMNS["*"] | _PAGES}

HINTS = {
    "web/filtered no_image": "The details say why images were dropped. For no_file, use a folder that "
    "contains the images too; for not_downloaded, add `fetch` to the source",
}
