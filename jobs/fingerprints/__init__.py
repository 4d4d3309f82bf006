"""What of a job's settings identifies its output: files by content, models by name or commit."""
