"""Runs OpenLDAP and Samba's Active Directory from unpacked Debian packages, and changes their entries."""

import base64
import socket
from contextlib import ExitStack, contextmanager

from harness.daemon import daemon, free_ports
from harness.host import reserve_loopback_network
from harness.program import attempt, output, run
from harness.tools import tool
from suites.directory import certificates

BASE = "dc=o3,dc=test"
PEOPLE, GROUPS = f"ou=people,{BASE}", f"ou=groups,{BASE}"
DEFAULT_POLICY = f"cn=policy,{BASE}"
# The users' password has characters that forms, JSON and filters must escape.
PASSWORD, SERVICE_PASSWORD = 'Tea & 100% "grün" +(*)\\', "Service-pass-1"
INVALID_CREDENTIALS = 49


def lines(attributes):
    """Returns lines of LDIF. A value is a text, bytes, or a list of them."""

    def line(name, value):
        return f"{name}:: {base64.b64encode(value if isinstance(value, bytes) else value.encode()).decode()}\n"

    lists = {name: value if isinstance(value, list) else [value] for name, value in attributes.items()}
    return "".join(line(name, value) for name, values in lists.items() for value in values)


class LdapServer:
    """A server that requires TLS. O3 searches it as `o3`, an ordinary user."""

    def __init__(self, directory, address, ports):
        self.directory, self._process = directory, ExitStack()
        host = f"[{address}]" if ":" in address else address
        self.url, self.start_tls_url = f"ldaps://{host}:{ports[0]}", f"ldap://{host}:{ports[1]}"
        self.openldap = tool("slapd").parents[2]
        libraries = ":".join(str(path) for path in self.openldap.glob("**/lib/*-linux-*"))
        self.variables = {"LD_LIBRARY_PATH": libraries, "LDAPTLS_CACERT": f"{directory}/ca.pem"}
        certificates.issue(directory, address)

    def __enter__(self):
        with ExitStack() as on_failure:
            on_failure.push(self)
            self._start()
            self.populate()
            on_failure.pop_all()
        return self

    def __exit__(self, *_):
        self._process.close()

    def _start(self):
        def is_ready():
            return self.client("ldapsearch", "-b", "", "-s", "base").returncode == 0

        self._process.enter_context(daemon(self.command, self.directory / "ldap.log", is_ready, self.variables))

    @contextmanager
    def outage(self):
        self._process.close()
        try:
            yield
        finally:
            self._start()

    def populate(self):
        for name in ("people", "groups"):
            self.add(f"ou={name},{BASE}", objectClass="organizationalUnit", ou=name)
        self.add_user("o3", SERVICE_PASSWORD)
        (self.directory / "password").touch(0o600)
        (self.directory / "password").write_text(f"{SERVICE_PASSWORD}\n")

    def settings(self, **changes):
        """Returns the settings of an OM that uses this server."""
        values = {
            "urls": [self.url],
            "ca_file": self.directory / "ca.pem",
            "bind_dn": self.user_dn("o3"),
            "bind_password_file": self.directory / "password",
            "user_base": PEOPLE,
            "user_attribute": self.user_attribute,
            "group_base": BASE,
            "cache_ttl": "1s",
            "timeout": "60s",
        }
        return [f"om.ldap.{name}={value}" for name, value in (values | changes).items()]

    def client(self, name, *arguments, stdin="", login=None):
        dn, password = login or (self.admin_dn, SERVICE_PASSWORD)
        options = ["-x", "-H", self.url, "-D", dn, "-w", password]
        return attempt([self.openldap / "usr/bin" / name, *options, *arguments], self.variables, stdin=stdin)

    def add(self, dn, **attributes):
        output(self.client("ldapadd", stdin=lines({"dn": dn, **attributes})))

    def modify(self, dn, operation, name, value, *options):
        ldif = f"{lines({'dn': dn})}changetype: modify\n{operation}: {name}\n{lines({name: value})}"
        output(self.client("ldapmodify", *options, stdin=ldif))

    def user_dn(self, name):
        return f"cn={name},{PEOPLE}"

    def group_dn(self, name):
        return f"cn={name},{GROUPS}"

    def accepts(self, name, password):
        """Returns whether a user's bind succeeds."""
        login = ["-x", "-H", self.url, "-D", self.user_dn(name), "-w", password]
        result = attempt([self.openldap / "usr/bin" / self.probe[0], *login, *self.probe[1:]], self.variables)
        assert result.returncode in (0, INVALID_CREDENTIALS), result.stderr
        return result.returncode == 0

    def add_group(self, name, *members):
        """Adds a group with the given entries as its members. OpenLDAP allows no empty group."""
        self.add(self.group_dn(name), objectClass=self.group_class, cn=name, member=[self.admin_dn, *members])

    def delete_group(self, name):
        output(self.client("ldapdelete", self.group_dn(name)))

    def join(self, group, member):
        self.modify(self.group_dn(group), "add", "member", member)

    def leave(self, group, member):
        self.modify(self.group_dn(group), "delete", "member", member)

    def end_account(self, name, state):
        """Makes an account `deleted`, `disabled` or `expired`."""
        if state == "deleted":
            output(self.client("ldapdelete", self.user_dn(name)))
        else:
            self.modify(self.user_dn(name), "replace", *self.states[state])


SLAPD_CONF = """
include {root}/etc/ldap/schema/core.schema
include {root}/etc/ldap/schema/cosine.schema
include {root}/etc/ldap/schema/nis.schema
include {root}/etc/ldap/schema/dyngroup.schema
# An auxiliary class with `uniqueMember`, as some directories have.
objectclass ( 2.25.1 NAME 'team' AUXILIARY MAY uniqueMember )
modulepath {root}/usr/lib/ldap
moduleload back_mdb
moduleload ppolicy
moduleload dynlist
TLSCertificateFile {directory}/server.pem
TLSCertificateKeyFile {directory}/server.key
security tls=1
# Treat a bind with a name and an empty password as a successful anonymous one.
allow bind_anon_dn

database mdb
directory {directory}
dbnosync
suffix {base}
rootdn cn=admin,{base}
rootpw {password}
maxsize 1073741824
lastbind on
# The indexes of Debian's package.
index objectClass,cn,uid,uidNumber,gidNumber,member,memberUid eq
sizelimit size.soft=500 size.hard=500 size.unchecked=5000
access to attrs=userPassword by self write by anonymous auth
access to attrs=pwdFailureTime by dn.exact="uid=blind,ou=people,{base}" none by users read
access to * by users read by anonymous auth
overlay ppolicy
ppolicy_default cn=policy,{base}
overlay dynlist
dynlist-attrset groupOfURLs memberURL member
"""


class Slapd(LdapServer):
    """OpenLDAP with dynamic groups, and with a policy that locks an account after `FAILURES_MAX` wrong passwords.

    The user `blind` cannot see when wrong passwords were sent. The configuration omits the lines that start with one of
    the texts `without`.
    """

    FAILURES_MAX = 3
    admin_dn, user_attribute, group_class, default_groups = f"cn=admin,{BASE}", "uid", "groupOfNames", []
    states = {"disabled": ("pwdAccountLockedTime", "000001010000Z"), "expired": ("shadowExpire", "1")}
    # A client that succeeds after any successful bind.
    probe = ["ldapwhoami"]

    def __init__(self, directory, _cleanup, address="127.0.0.1", without=()):
        super().__init__(directory, address, free_ports(2))
        config = directory / "slapd.conf"
        text = SLAPD_CONF.format(root=self.openldap, directory=directory, base=BASE, password=SERVICE_PASSWORD)
        config.write_text("".join(line for line in text.splitlines(True) if not line.startswith(without)))
        self.has_policies = "moduleload ppolicy" not in without
        self.command = [tool("slapd"), "-d", "none", "-f", config, "-h", f"{self.url} {self.start_tls_url}"]

    def populate(self):
        self.add(BASE, objectClass="domain", dc="o3")
        if self.has_policies:
            self.add_policy(DEFAULT_POLICY)
        super().populate()

    def add_policy(self, dn, **limits):
        policy = {"pwdLockout": "TRUE", "pwdMaxFailure": str(self.FAILURES_MAX), "pwdMustChange": "TRUE"} | limits
        self.add(dn, objectClass=["device", "pwdPolicy"], pwdAttribute="2.5.4.35", **policy)
        return dn

    def user_dn(self, name):
        return f"uid={name},{PEOPLE}"

    def set(self, name, attribute, value):
        """Replaces the values of a user's attribute, even of an operational one. An empty list removes it."""
        self.modify(self.user_dn(name), "replace", attribute, value, "-e", "relax")

    def set_password(self, name, password):
        """Sets a password that the user need not change. That also ends a lock."""
        self.set(name, "userPassword", password)
        self.set(name, "pwdReset", [])

    def enable(self, name):
        self.set(name, "pwdAccountLockedTime", [])

    def values(self, name, attribute):
        found = output(self.client("ldapsearch", "-LLL", "-b", self.user_dn(name), attribute))
        return [line.split(": ")[1] for line in found.splitlines() if line.startswith(f"{attribute}: ")]

    def add_user(self, name, password=PASSWORD):
        """Adds a user, and returns the entry's name."""
        dn = self.user_dn(name)
        self.add(dn, objectClass=["person", "shadowAccount"], cn=name, sn=name, uid=name, userPassword=password)
        return dn


class Samba(LdapServer):
    """A domain controller that runs only its LDAP service. It needs root."""

    admin_dn, user_attribute, group_class = f"cn=Administrator,cn=Users,{BASE}", "sAMAccountName", "group"
    # The primary group, and the built-in group that contains it.
    default_groups = ["Domain Users", "Users"]
    states = {"disabled": ("userAccountControl", "514"), "expired": ("accountExpires", "130000000000000000")}
    probe = ["ldapsearch", "-b", "", "-s", "base"]

    def __init__(self, directory, cleanup):
        # Samba's ports are fixed, so each server has its own address.
        address = reserve_loopback_network(cleanup.enter_context(socket.socket(socket.AF_UNIX))) + ".1"
        super().__init__(directory, address, (636, 389))
        # The paths of Samba's modules are compiled in, so its processes see the packages as if they were installed.
        mount = 'mount -t overlay overlay -o "lowerdir=$0:/usr" /usr && exec "$@"'
        installed = ["unshare", "--mount", "sh", "-c", mount, tool("samba").parents[1]]
        options = {
            "server services": "ldap",
            "interfaces": f"{address}/8",
            "bind interfaces only": "yes",
            "tls cafile": directory / "ca.pem",
            "tls certfile": directory / "server.pem",
            "tls keyfile": directory / "server.key",
            "log file": directory / "samba.log",
            "pid directory": directory,
            "ncalrpc dir": directory / "ncalrpc",
            "vfs objects": "dfs_samba4 acl_xattr xattr_tdb",
        }
        config = directory / "etc/smb.conf"
        provision = "samba-tool domain provision --realm=O3.TEST --domain=O3 --host-name=dc --dns-backend=NONE".split()
        provision += [f"--targetdir={directory}", f"--host-ip={address}", f"--adminpass={SERVICE_PASSWORD}"]
        run([*installed, *provision, *(f"--option={name}={value}" for name, value in options.items())])
        self.command = [
            *installed,
            *"samba --foreground --no-process-group --debug-stdout -M single -s".split(),
            config,
        ]

    def add_user(self, name, password=PASSWORD):
        """Adds a user, and returns the entry's name."""
        dn, quoted = self.user_dn(name), f'"{password}"'.encode("utf-16-le")
        self.add(dn, objectClass="user", sAMAccountName=name, unicodePwd=quoted, userAccountControl="512")
        return dn

    def enable(self, name):
        self.modify(self.user_dn(name), "replace", "userAccountControl", "512")

    def set_password(self, name, password):
        self.modify(self.user_dn(name), "replace", "unicodePwd", f'"{password}"'.encode("utf-16-le"))
