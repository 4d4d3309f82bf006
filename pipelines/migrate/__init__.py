"""This package brings a home of an earlier release to the current format."""
