"""One module for each benchmark. Prompts and rubrics are read from a clone of its repository."""
