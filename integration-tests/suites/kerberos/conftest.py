"""A private KDC, which scripts/kdc.sh runs."""

import pytest

from harness import ROOT
from harness.daemon import daemon, free_ports, is_listening
from harness.paths import CACHE
from harness.program import run
from harness.tools import tool


class Kdc:
    realm = "O3.TEST"

    def __init__(self, directory):
        self.directory = directory
        self.command = ["env", f"OZONE_CACHE={CACHE}", ROOT / "scripts/kdc.sh", directory]
        self.variables = {"KRB5_CONFIG": f"{directory}/krb5.conf", "KRB5RCACHEDIR": str(directory)}
        self.java_option = f"-Djava.security.krb5.conf={directory}/krb5.conf"

    def keytab(self, name, *principals):
        """Creates the principals, and returns the path of a keytab with their keys."""
        run([*self.command, "keytab", name, *principals])
        return self.directory / f"{name}.keytab"

    def kinit(self, principal, keytab):
        """Logs in, and returns the variables with which a client uses the ticket."""
        cache = keytab.with_suffix(".cache")
        run([*self.command, "run", "kinit", "-c", cache, "-kt", keytab, principal])
        return self.variables | {"KRB5CCNAME": str(cache)}


@pytest.fixture
def kdc(directory):
    tool("krb5kdc")
    kdc, [port] = Kdc(directory / "kdc"), free_ports(1)
    run([*kdc.command, "create", kdc.realm, str(port)])
    with daemon([*kdc.command, "serve"], directory / "kdc.log", lambda: is_listening(port)):
        yield kdc
