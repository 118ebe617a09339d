"""The fork server imports this module, so that the process of each seed starts with everything imported.

The imports take as long as a short run. Their objects are frozen, or each garbage collection would visit and copy them.
"""

import gc

from . import __main__  # noqa: F401

gc.collect()
gc.freeze()
