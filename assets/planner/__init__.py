"""What is missing or stale, and in which runs it is made."""
