"""Provide a lock for rendering charts: requests run on several threads, and matplotlib is not thread-safe."""

import threading

CHART_LOCK = threading.Lock()
"""The lock that a request must hold while it renders a chart with matplotlib."""
