"""Makes garbage collection rare in the processes of tests.

With Python's default threshold of 700 objects, collections take a large share of the time to import a big library.
"""

THRESHOLD = 50_000
PTH_NAME, PTH_LINE = "rare_collections.pth", f"import gc; gc.set_threshold({THRESHOLD})\n"  # for a site-packages folder
