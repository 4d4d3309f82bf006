"""Requests run on several threads, and matplotlib is not safe for threads."""

import threading

CHART_LOCK = threading.Lock()
"""Held while a page renders a chart."""
