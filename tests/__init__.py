"""The tests. Without this file, Python would prefer the package `tests` that torch-fidelity installs."""
