"""The checks of `make gpu-test`."""
