"""A home as the command line and the Python API open it: its recipe and its models."""
