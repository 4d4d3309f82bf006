"""A comparison with other image generators at equal CPU time. Read `photo_race.py` first."""
