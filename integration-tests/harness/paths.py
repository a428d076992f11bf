"""The directories of the clients' sources and of the installed tools."""

import os
from pathlib import Path

from . import ROOT

CLIENTS = ROOT / "integration-tests/clients"
CACHE = Path(os.environ.get("OZONE_CACHE") or Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "ozone"))
