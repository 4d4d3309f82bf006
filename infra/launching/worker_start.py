"""Every worker of a local Ray imports this module first, to make its later imports faster.

Importing torch creates many live objects and little garbage. By default, Python's garbage collector would
scan them again and again, which takes about a sixth of the import's time.
"""

import gc
import threading

IMPORT_SECONDS = 30.0
"""The time after which garbage is collected as usual again, so that no tensor stays in a cycle for long."""

_RESTORE = threading.Timer(IMPORT_SECONDS, gc.set_threshold, gc.get_threshold())
_RESTORE.daemon = True
gc.set_threshold(50_000)
_RESTORE.start()
