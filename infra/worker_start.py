"""Every worker of a local Ray imports this module first, to make its later imports faster.

Importing torch creates many live objects and little garbage. By default, Python's garbage collector would
scan them again and again, which takes about a sixth of the import's time.
"""

import gc

gc.set_threshold(50_000)
