"""Generate text token by token and images scale by scale. Read `generate.py` first."""
