"""This package decodes and converts images, videos and text for all jobs.

Read `images.py` first: it turns untrusted bytes into an upright sRGB image, with the help of `containers.py`
and `colours.py`. `videos.py` does the same for video frames, with `hdr.py`. `portable.py` and `encoding.py`
write images as bytes, `tensors.py` converts images to tensors, and `words.py` splits and matches text. An
image is *upright* once the rotation in its metadata has been applied to its pixels. A *profile* is an ICC
colour profile. `stripping.py` removes a file's private metadata, `leftovers.py` checks that none is left,
and `credits.py` reads the artist and the copyright notice, which stay.
"""
