"""Runs `ozone ldap test` with the settings of a server."""

import json

from harness.program import attempt, program


def ldap_test(ldap, *arguments, **changes):
    settings = [f"--set={setting}" for setting in ldap.settings(**changes)]
    return attempt([program(), "ldap", "test", *settings, *arguments], {"HOME": str(ldap.directory)})


def report(ldap, exit_code, *users, **changes):
    result = ldap_test(ldap, "--json", *users, **changes)
    assert result.returncode == exit_code, result.stdout + result.stderr
    return json.loads(result.stdout)
