"""What is below a source: recognise it, account for every file, and say which setting reads it."""
