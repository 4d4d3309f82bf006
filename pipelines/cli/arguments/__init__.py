"""Declare and check the arguments of commands. `options.py` has those that several commands share."""
