"""A count of the memory that generation needs."""
