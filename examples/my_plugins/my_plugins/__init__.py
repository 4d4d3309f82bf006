"""Plug-ins for nextscale. They import nothing of it."""
