"""Starts clusters of real processes for the pytest suites in `integration-tests/suites`."""

import os
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# The soak sets this variable. Some tests then run longer, keep the default timers, or apply tighter limits.
IS_LONG = bool(os.environ.get("OZONE_TEST_LONG"))
SEED = int(os.environ.get("PROPTEST_RNG_SEED", "1"))
