"""What every Python process of the tests runs first."""

import gc

# With the default of 700 new objects, a fifth of the time of large imports goes into looking for garbage.
gc.set_threshold(50_000)
