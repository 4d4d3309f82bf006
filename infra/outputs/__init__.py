"""Define the contents of an output: manifests, catalogues and documents. Read `manifest.py` first."""
