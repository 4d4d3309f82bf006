"""The program behind `make setup`, which creates or repairs the virtual environment of a checkout.

Start with `__main__.py`, which lists the steps. This package runs before anything is installed, so it uses
only the standard library and must work on Python 3.6. That is why some annotations are quoted.
"""
