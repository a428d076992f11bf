"""After random changes in OpenLDAP, a user's key works exactly if the server accepts her bind, lockouts apart.

`PROPTEST_RNG_SEED` repeats a run.
"""

import getpass
import time
from collections import Counter
from datetime import UTC, datetime, timedelta, timezone
from random import Random

import pytest

from harness import SEED
from suites.directory.clients import S3, sts_login
from suites.directory.ldap_servers import PASSWORD, PEOPLE
from suites.directory.policies import allow, path
from suites.directory.testbed import CACHE_TIME, can_read, secure_cluster, write_policies

USERS = [f"user{number}" for number in range(16)]
# Each group's attribute for its members. Ranger lets `readers` read `sales/a`.
GROUPS = {"readers": "member", "plain": "member", "unique": "uniqueMember", "posix": "memberUid"}
DYNAMIC = "dynamic"
PERMANENT_LOCKS = ["000001010000Z", "00000101000000Z", "0000010100Z", "00000101000000.0Z", "19700101000000Z"]


class Changes:
    """Changes a server at random. It records the passwords and memberships, but not which accounts are usable."""

    def __init__(self, slapd, random):
        self.slapd, self.random = slapd, random
        self.passwords, self.memberships, self.locked_out = {}, set(), []
        slapd.add_group("readers")
        slapd.add_group("plain")
        slapd.add(slapd.group_dn("unique"), objectClass="groupOfUniqueNames", uniqueMember=slapd.admin_dn)
        slapd.add(slapd.group_dn("posix"), objectClass="posixGroup", gidNumber="1")
        url = f"ldap:///{PEOPLE}??sub?(description={DYNAMIC})"
        slapd.add(slapd.group_dn(DYNAMIC), objectClass="groupOfURLs", memberURL=url)
        for group in ("unique", "posix", DYNAMIC):
            self.toggle("readers", group)
        for user in USERS:
            self.create(user)

    def create(self, user):
        self.slapd.add_user(user)
        self.passwords[user] = PASSWORD

    def delete(self, user):
        self.slapd.end_account(user, "deleted")
        del self.passwords[user]
        self.memberships.discard((DYNAMIC, user))

    def time(self):
        """Returns a time that is hours or years from now, in one of the forms of a GeneralizedTime."""
        zone = timezone(timedelta(minutes=self.random.choice([0, 0, -570, 600])))
        moment = datetime.now(UTC) + timedelta(hours=self.random.choice([-9000, -7, 7, 9000]))
        form = self.random.choice(["%Y%m%d%H%M%S", "%Y%m%d%H%M", "%Y%m%d%H", "%Y%m%d%H%M%S.5"])
        return moment.astimezone(zone).strftime(f"{form}%z").replace("+0000", "Z")

    def set_end(self, user):
        self.slapd.set(user, "pwdEndTime", self.time())

    def set_start(self, user):
        self.slapd.set(user, "pwdStartTime", self.time())

    def lock(self, user):
        self.slapd.set(user, "pwdAccountLockedTime", self.random.choice(PERMANENT_LOCKS))

    def reinstate(self, user):
        for attribute in ("pwdAccountLockedTime", "pwdStartTime", "pwdEndTime"):
            self.slapd.set(user, attribute, [])

    def change_password(self, user):
        self.passwords[user] = f"password-{self.random.random()}"
        self.slapd.set_password(user, self.passwords[user])

    def change_aliases(self, user):
        self.slapd.set(user, "uid", [user, *self.random.sample([f"a.{user}", f"z.{user}"], self.random.randrange(3))])

    def change_membership(self, user):
        self.toggle(self.random.choice([*GROUPS, DYNAMIC]), user)

    def change_nesting(self):
        self.toggle(self.random.choice(["readers", "plain", "unique"]), self.random.choice([*GROUPS, DYNAMIC]))

    def toggle(self, group, member):
        self.memberships ^= {(group, member)}
        is_member = (group, member) in self.memberships
        if group == DYNAMIC:
            self.slapd.set(member, "description", [DYNAMIC] if is_member else [])
            return
        dn = self.slapd.user_dn(member) if member in USERS else self.slapd.group_dn(member)
        value = member if group == "posix" else dn
        self.slapd.modify(self.slapd.group_dn(group), "add" if is_member else "delete", GROUPS[group], value)

    def change(self, user):
        """Returns the name of the change."""
        ends = [self.delete, self.lock, self.set_end, self.set_end, self.set_start]
        others = [self.change_password, self.change_aliases, *[self.reinstate] * 3, *[self.change_membership] * 4]
        change = self.random.choice(ends + others) if user in self.passwords else self.create
        change(user)
        return change.__name__

    def is_accepted(self, user):
        return self.slapd.accepts(user, self.passwords.get(user, PASSWORD))

    def is_reader(self, user):
        found = {user}
        while new := {group for group, member in self.memberships if member in found} - found:
            found |= new
        return "readers" in found

    def lock_out(self, user):
        for _ in range(self.slapd.FAILURES_MAX):
            assert not self.slapd.accepts(user, "wrong")
        assert not self.is_accepted(user)
        self.locked_out.append(user)

    def end_lockouts(self):
        while self.locked_out:
            self.slapd.set(self.locked_out.pop(), "pwdAccountLockedTime", [])


@pytest.mark.parametrize("rounds", [3, pytest.param(60, marks=pytest.mark.soak)])
def test_keys_work_exactly_if_the_server_accepts_the_bind(slapd, directory, cleanup, rounds):
    random = Random(SEED)
    changes, history, outcomes = Changes(slapd, random), {user: [] for user in USERS}, Counter()
    policy = allow(1, path("/sales"), "read execute", groups=["readers"])
    settings = [*slapd.settings(), f"om.local_users={[getpass.getuser()]}"]
    settings += write_policies(directory, "hadoop", "hdfs", 1, [policy])
    testbed = cleanup.enter_context(secure_cluster(directory, settings))
    testbed.create_bucket("lake", "open/a", "sales/a", private=["sales"])
    testbed.bind("lake", "hadoop")
    clients = {user: S3(testbed.cluster, testbed.access_key(user)) for user in USERS}
    assert can_read(clients[USERS[0]], "lake", "open/a")

    for number in range(rounds):
        changes.end_lockouts()
        changes.change_nesting()
        for user in USERS:
            history[user] += [changes.change(user) for _ in range(2)]
        accepted = [user for user in USERS if changes.is_accepted(user)]
        for user in accepted[::3]:
            changes.lock_out(user)
        # The file gets the new bind password only after the round.
        slapd.set_password("o3", bind_password := f"service-{number}")
        time.sleep(CACHE_TIME)

        for user in USERS:
            expected = [user in accepted, user in accepted and changes.is_reader(user)]
            observed = [can_read(clients[user], "lake", key) for key in ("open/a", "sales/a")]
            assert observed == expected, f"seed {SEED}, round {number}, {user} after {history[user][-10:]}"
            outcomes[*expected] += 1
            if user in accepted and user not in changes.locked_out:
                session = S3(testbed.cluster, sts_login(testbed.cluster, user, changes.passwords[user]))
                assert can_read(session, "lake", "sales/a") == expected[1], f"seed {SEED}, round {number}, {user}"
        (slapd.directory / "password").write_text(bind_password)
    assert len(outcomes) == 3, f"seed {SEED} has not reached each outcome: {outcomes}"
