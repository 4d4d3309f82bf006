"""Parse YAML into typed sections, and locate the home. Read `section.py` first."""
