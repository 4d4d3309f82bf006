"""Curation of subject pairs: scored, embedded, grouped, candidates, confirmed (paper 5.3.2).

Up to `grouped` a record is a picture; from `candidates` on it is a pair of pictures from one group.
"""

JOINT = " + "
"""Separates the sources of the two pictures in the source of a pair."""
