"""Build an EditCanvas benchmark (paper, appendix B) from your own images.

The paper's samples are not published, so `make.py`, the file to read first, creates new ones. A *sample* is
an image with an instruction. Each sample has a *task*, such as removing an object. Tasks are grouped into
*categories*, and these into two *paradigms*: editing and subject-driven generation (`tasks.py`).
"""
