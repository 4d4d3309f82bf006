"""Data cards: what a stage trains on, from where, under which licences, and after which filters."""
