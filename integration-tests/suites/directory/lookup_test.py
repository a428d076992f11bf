"""`ozone ldap test`, which needs no cluster."""

import pytest

from harness.daemon import free_ports
from harness.program import output
from suites.directory import certificates
from suites.directory.ldap_servers import PASSWORD
from suites.directory.lookups import ldap_test, report


def test_shows_nested_groups_over_tls_and_start_tls(ldap, user):
    groups = sorted(["analysts", "Data Readers", *ldap.default_groups])
    for url in (ldap.url, ldap.start_tls_url):
        found = report(ldap, 0, user, urls=[url])
        assert found["servers"] == [{"url": url, "error": None}]
        assert [(it["dn"].lower(), it["groups"]) for it in found["users"]] == [(ldap.user_dn(user), groups)]
    assert ", ".join(groups) in output(ldap_test(ldap, user))


def test_follows_a_cycle_of_groups_with_special_characters(ldap):
    ldap.add_group("Büro (EU)", ldap.add_user("bea"))
    ldap.add_group("ring", ldap.group_dn("Büro (EU)"))
    ldap.join("Büro (EU)", ldap.group_dn("ring"))
    assert report(ldap, 0, "bea")["users"][0]["groups"] == sorted(["Büro (EU)", "ring", *ldap.default_groups])


def test_filter_syntax_in_a_name_matches_nobody(ldap, user):
    names = ["*", f"{user}*", f"{user})(objectClass=*", "a)(uid=*", f"\\61{user[1:]}"]
    for name, found in zip(names, report(ldap, 5, *names)["users"], strict=True):
        assert (found["dn"], found["groups"]) == (None, []), name
        assert "neither in the LDAP directory" in found["error"], name


def test_names_the_state_of_an_unusable_account(ldap):
    for state in ("disabled", "expired"):
        ldap.add_user(state)
        ldap.end_account(state, state)
        assert report(ldap, 5, state)["users"][0]["error"].endswith(f"is {state}")


def test_fails_for_a_name_that_cannot_log_in(ldap):
    ldap.add_user("ann lee")
    assert "invalid user name" in report(ldap, 5, "ann lee")["users"][0]["error"]


@pytest.mark.soak
@pytest.mark.parametrize("server_type", ["samba"], indirect=True)
def test_a_password_that_active_directory_refuses_ends_the_account(ldap, user):
    never_expires = "66048"
    for attribute, value, is_usable in [("pwdLastSet", "0", False), ("userAccountControl", never_expires, True)]:
        ldap.modify(ldap.user_dn(user), "replace", attribute, value)
        assert ldap.accepts(user, PASSWORD) == is_usable
        error = report(ldap, 0 if is_usable else 5, user)["users"][0]["error"]
        assert is_usable or "expired password" in error


def test_names_the_entries_that_the_group_filter_omits(ldap, user):
    narrowed = {"group_filter": "(cn=analysts)"}
    (found,) = report(ldap, 0, user, **narrowed)["users"]
    assert found["groups"] == ["analysts"]
    assert ldap.group_dn("data readers") in [dn.lower() for dn in found["ignored"]]
    assert "fails om.ldap.group_filter" in output(ldap_test(ldap, user, **narrowed))
    assert report(ldap, 0, user)["users"][0]["ignored"] == []


def test_names_the_cause_of_wrong_settings(ldap, user, directory):
    certificates.issue(directory, "127.0.0.1")
    (directory / "password").touch(0o600)
    (directory / "password").write_text("wrong")
    for cause, changes in [
        ("certificate", {"ca_file": directory / "ca.pem"}),
        ("certificate", {"ca_file": directory / "ca.pem", "urls": [ldap.start_tls_url]}),
        ("refuses the password", {"bind_password_file": directory / "password"}),
        ("does not exist", {"group_base": ldap.group_dn("missing")}),
    ]:
        found = report(ldap, 5, user, **changes)
        assert cause in found["servers"][0]["error"], changes
        assert cause in found["users"][0]["error"], changes
        assert found["users"][0]["groups"] == []


def test_uses_the_second_server_if_the_first_is_down(ldap, user):
    found = report(ldap, 5, user, urls=[f"ldaps://127.0.0.1:{free_ports(1)[0]}", ldap.url])
    assert [bool(server["error"]) for server in found["servers"]] == [True, False]
    assert "Data Readers" in found["users"][0]["groups"]
