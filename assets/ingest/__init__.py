"""This package declares the stages that download or import raw data before curation."""
