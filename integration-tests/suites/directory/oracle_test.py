"""After random changes in OpenLDAP, a user's key works exactly if the server accepts her bind, lockouts apart.

A new entry under an earlier one's name counts only after an admin has resumed the name. Until then, a new group gives
nothing, and denies what it would deny otherwise.

`PROPTEST_RNG_SEED` repeats a run.
"""

import getpass
import time
from collections import Counter
from datetime import UTC, datetime, timedelta, timezone
from random import Random

import pytest

from harness import SEED
from harness.wait import wait_for
from suites.directory.clients import S3, sts_login
from suites.directory.ldap_servers import BASE, DEFAULT_POLICY, PASSWORD, PEOPLE
from suites.directory.policies import allow, deny, path
from suites.directory.testbed import CACHE_TIME, can_read, secure_cluster, write_policies

USERS = [f"user{number}" for number in range(16)]
# Each group's attribute for its members. Ranger lets `readers` read `sales/a`, and denies `plain` `kept/a`.
GROUPS = {"readers": "member", "plain": "member", "unique": "uniqueMember", "posix": "memberUid"}
DYNAMIC = "dynamic"
PERMANENT_LOCKS = ["000001010000Z", "00000101000000Z", "0000010100Z", "00000101000000.0Z", "19700101000000Z"]
# The limits of each policy. A day is longer than the nearest times of `Changes.time`, and shorter than the others.
DAY, DECADE = "86400", "315360000"
POLICIES = {
    "lax": {},
    "brief-locks": {"pwdLockoutDuration": DAY},
    "idle": {"pwdMaxIdle": DAY},
    # Nobody can set the time of a login, but each is this old when a round reads.
    "hasty": {"pwdMaxIdle": "1"},
    "grace": {"pwdMaxAge": DAY, "pwdGraceAuthNLimit": "2"},
    "brief-grace": {"pwdMaxAge": DAY, "pwdGraceAuthNLimit": "2", "pwdGraceExpiry": DAY},
    "long-grace": {"pwdMaxAge": DAY, "pwdGraceAuthNLimit": "1", "pwdGraceExpiry": DECADE},
}


class Changes:
    """Changes a server at random. It records the passwords and memberships, but not which accounts are usable."""

    def __init__(self, slapd, random):
        self.slapd, self.random = slapd, random
        self.passwords, self.memberships, self.replaced = {}, set(), set()
        slapd.modify(DEFAULT_POLICY, "add", "pwdMaxAge", DAY)
        self.policies = [slapd.add_policy(f"cn={name},{BASE}", **limits) for name, limits in POLICIES.items()]
        self.replaced_groups = set()
        for group in [*GROUPS, DYNAMIC]:
            self.create_group(group)
        for group in ("unique", "posix", DYNAMIC):
            self.toggle("readers", group)
        for user in USERS:
            self.create(user)

    def create_group(self, group):
        """Adds a group's entry with the members that it should have."""
        members = [self.value(group, member) for it, member in sorted(self.memberships) if it == group]
        with_admin = [self.slapd.admin_dn, *members]
        attributes = {
            "unique": {"objectClass": "groupOfUniqueNames", "uniqueMember": with_admin},
            "posix": {"objectClass": "posixGroup", "gidNumber": "1", "memberUid": members},
            DYNAMIC: {"objectClass": "groupOfURLs", "memberURL": f"ldap:///{PEOPLE}??sub?(description={DYNAMIC})"},
        }.get(group, {"objectClass": "groupOfNames", "member": with_admin})
        self.slapd.add(self.slapd.group_dn(group), **attributes)

    def replace_group(self):
        group = self.random.choice([*GROUPS, DYNAMIC])
        self.slapd.delete_group(group)
        self.create_group(group)
        self.replaced_groups.add(group)

    def create(self, user):
        self.slapd.add_user(user)
        self.passwords[user] = PASSWORD

    def delete(self, user):
        self.slapd.end_account(user, "deleted")
        del self.passwords[user]
        self.replaced.add(user)
        self.memberships.discard((DYNAMIC, user))

    def time(self, hours=(-9000, -7, 7, 9000)):
        """Returns a time that is hours or years from now, in one of the forms of a GeneralizedTime."""
        zone = timezone(timedelta(minutes=self.random.choice([0, 0, -570, 600])))
        moment = datetime.now(UTC) + timedelta(hours=self.random.choice(hours))
        form = self.random.choice(["%Y%m%d%H%M%S", "%Y%m%d%H%M", "%Y%m%d%H", "%Y%m%d%H%M%S.5"])
        return moment.astimezone(zone).strftime(f"{form}%z").replace("+0000", "Z")

    def set_end(self, user):
        self.slapd.set(user, "pwdEndTime", self.time())

    def set_start(self, user):
        self.slapd.set(user, "pwdStartTime", self.time())

    def lock(self, user):
        self.slapd.set(user, "pwdAccountLockedTime", self.random.choice(PERMANENT_LOCKS))

    def lock_at_a_time(self, user):
        self.slapd.set(user, "pwdAccountLockedTime", self.time())

    def change_policy(self, user):
        self.slapd.set(user, "pwdPolicySubentry", self.random.choice([[], *self.policies]))

    def age_password(self, user):
        self.slapd.set(user, "pwdChangedTime", self.time([-9000, -9000, -7]))

    def require_new_password(self, user):
        self.slapd.set(user, "pwdReset", "TRUE")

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
        value = self.value(group, member)
        self.slapd.modify(self.slapd.group_dn(group), "add" if is_member else "delete", GROUPS[group], value)

    def value(self, group, member):
        """Returns the value with which a group lists a member."""
        dn = self.slapd.user_dn(member) if member in USERS else self.slapd.group_dn(member)
        return member if group == "posix" else dn

    def change(self, user):
        """Returns the name of the change."""
        ends = [self.delete, self.lock, self.set_end, self.set_start, *[self.lock_at_a_time] * 2]
        ends += [self.change_policy, self.age_password] * 3
        others = [self.change_aliases, self.require_new_password, *[self.change_password] * 2]
        others += [self.reinstate, self.change_membership] * 4
        change = self.random.choice(ends + others) if user in self.passwords else self.create
        change(user)
        return change.__name__

    def is_accepted(self, user):
        return self.slapd.accepts(user, self.passwords.get(user, PASSWORD))

    def can_log_in_again(self, user):
        is_hasty = self.slapd.values(user, "pwdPolicySubentry") == [f"cn=hasty,{BASE}"]
        return not (is_hasty or self.slapd.values(user, "pwdGraceUseTime") or self.slapd.values(user, "pwdReset"))

    def groups_of(self, user, without=frozenset()):
        found = {user}
        while new := {group for group, member in self.memberships if member in found} - found - without:
            found |= new
        return found

    def send_wrong_passwords(self, user):
        """Returns whether that has locked out the user."""
        before = self.slapd.values(user, "pwdAccountLockedTime")
        for _ in range(self.slapd.FAILURES_MAX):
            assert not self.slapd.accepts(user, "wrong")
        return self.slapd.values(user, "pwdAccountLockedTime") not in ([], before)


@pytest.mark.parametrize("rounds", [3, pytest.param(40, marks=[pytest.mark.soak, pytest.mark.timeout(1800)])])
def test_keys_work_exactly_if_the_server_accepts_the_bind(slapd, directory, cleanup, rounds):
    random = Random(SEED)
    changes, history, outcomes = Changes(slapd, random), {user: [] for user in USERS}, Counter()
    policy = allow(1, path("/sales"), "read execute", groups=["readers"])
    denial = deny(2, path("/kept"), "read", groups=["plain"])
    settings = [*slapd.settings(default_policy=DEFAULT_POLICY), f"om.local_users={[getpass.getuser()]}"]
    settings += write_policies(directory, "hadoop", "hdfs", 1, [policy, denial])
    testbed = cleanup.enter_context(secure_cluster(directory, settings))
    testbed.create_bucket("lake", "open/a", "sales/a", "kept/a", private=["sales"])
    testbed.bind("lake", "hadoop")
    clients = {user: S3(testbed.cluster, testbed.access_key(user)) for user in USERS}
    assert can_read(clients[USERS[0]], "lake", "open/a")
    wait_for("the groups are listed", lambda: testbed.task("LDAP groups")["steps"] > 0)

    for number in range(rounds):
        changes.change_nesting()
        changes.replace_group()
        for group in sorted(changes.replaced_groups):
            # The first round has an unconfirmed group, and the second has none.
            if number == 1 or number > 1 and random.random() < 0.6:
                testbed.ozone("s3", "group", "resume", group)
                changes.replaced_groups.remove(group)
        for user in USERS:
            history[user] += [changes.change(user) for _ in range(3)]
        existing = sorted(changes.passwords)
        for user in existing:
            if user in changes.replaced and random.random() < 0.5:
                testbed.ozone("s3", "user", "resume", user)
                changes.replaced.remove(user)
        locked_out = [user for user in existing[::3] if changes.send_wrong_passwords(user)]
        # The file gets the new bind password only after the round.
        slapd.set_password("o3", bind_password := f"service-{number}")
        time.sleep(CACHE_TIME)

        for user in USERS:
            # A bind uses up a grace login and ends idleness, so it comes after the reads.
            observed = [can_read(clients[user], "lake", key) for key in ("open/a", "sales/a", "kept/a")]
            if user in locked_out:
                slapd.set(user, "pwdAccountLockedTime", [])
            works = changes.is_accepted(user) and user not in changes.replaced
            is_reader = "readers" in changes.groups_of(user, without=changes.replaced_groups)
            expected = [works, works and is_reader, works and "plain" not in changes.groups_of(user)]
            context = f"seed {SEED}, round {number}, {user} after {history[user][-12:]}"
            assert observed == expected, context
            outcomes[*expected[:2]] += 1
            if works and changes.can_log_in_again(user):
                session = S3(testbed.cluster, sts_login(testbed.cluster, user, changes.passwords[user]))
                assert can_read(session, "lake", "sales/a") == expected[1], context
        (slapd.directory / "password").write_text(bind_password)
    assert len(outcomes) == 3, f"seed {SEED} has not reached each outcome: {outcomes}"
