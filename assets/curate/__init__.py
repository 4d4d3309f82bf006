"""This package declares the curation stages of each data family, and the stages that families share."""
