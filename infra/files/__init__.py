"""Read and write files on disks, in object stores and on the Hugging Face Hub. Read `storage.py` first."""
