"""Manage child processes and their environment, and protect terminals and web servers from bad input."""
