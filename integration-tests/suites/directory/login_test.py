"""Logins with a password, to STS, the command line and the console."""

import json

import pytest

from harness import hadoop, s3
from harness.program import assert_failed, output, run
from harness.wait import wait_for
from suites.directory.clients import S3, Console, Refused, sts_login, sts_request
from suites.directory.ldap_servers import PASSWORD, SERVICE_PASSWORD
from suites.directory.testbed import DATA, can_read


def test_sts_session_reads_over_s3(testbed, user):
    assert can_read(S3(testbed.cluster, sts_login(testbed.cluster, user, PASSWORD)), "lake", "sales/a")


def test_session_policy_limits_what_ranger_allows(testbed, user):
    statement = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::lake/open/*"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    client = S3(testbed.cluster, sts_login(testbed.cluster, user, PASSWORD, Policy=policy))
    assert [can_read(client, "lake", key) for key in ("open/a", "sales/a")] == [True, False]


def test_sts_refuses_a_role_instead_of_ignoring_it(testbed, user):
    status, text = sts_request(testbed.cluster, user, PASSWORD, RoleArn="arn:aws:iam:::role/readonly")
    assert status == 400 and "RoleArn is not supported" in text


def test_deny_of_a_group_in_the_directory_refuses_the_login(testbed, ldap, user):
    ldap.add_group("keyless", ldap.user_dn(user))
    statement = {"Effect": "Deny", "Action": "sts:AssumeRoleWithLDAPIdentity", "Resource": "*"}
    (file := testbed.directory / "keyless.json").write_text(json.dumps({"Statement": statement}))
    testbed.ozone("s3", "policy", "create", "keyless", file)
    testbed.ozone("s3", "policy", "attach", "keyless", "--group=keyless")
    status, text = sts_request(testbed.cluster, user, PASSWORD)
    assert status == 403 and "may not perform sts:AssumeRoleWithLDAPIdentity" in text


def test_command_line_logs_in_under_the_name_in_the_directory(testbed, user):
    shell = testbed.shell()
    assert output(shell.log_in(user.upper(), PASSWORD)) == f"logged in as {user}\n"
    caller = json.loads(output(shell.attempt("whoami", "--json")))
    assert (caller["user"], caller["admin"]) == (user, False)
    assert {"analysts", "Data Readers"} <= set(caller["groups"])
    assert can_read(shell, "lake", "sales/a")


@pytest.fixture(scope="session")
def hadoop_libraries():
    return hadoop.class_path("hadoop-versions", "hadoop.version=3.5.0")


def test_a_login_reaches_hdfs_with_hadoops_shell(hadoop_libraries, testbed, user):
    shell, uri = testbed.shell(), testbed.cluster.environment["OZONE_HDFS_URI"]
    output(shell.log_in(user, PASSWORD))
    output(shell.attempt("sh", "token", "get", uri))
    hadoop.write_site(shell.home / "conf/core-site.xml", {})
    command = ["java", "-cp", f"{shell.home}/conf:{hadoop_libraries}", "org.apache.hadoop.fs.FsShell", "-cat"]
    variables = {"HADOOP_TOKEN_FILE_LOCATION": str(shell.home / "ozone.token")}
    text = run([*command, f"{uri}/.reserved/volumes/s3v/lake/sales/a"], variables)
    assert text.strip() == DATA.decode().strip()
    assert_failed(shell.attempt("s3", "getsecret"), "cannot obtain or change other credentials")


def test_no_other_session_gets_a_token(testbed, user):
    cluster, keys = testbed.cluster, testbed.access_key(user)
    policy = json.dumps({"Statement": {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}})
    of_key = s3.temporary_keys(s3.client(cluster.environment["OZONE_S3_ENDPOINT"], keys, "sts"))
    for session in (sts_login(cluster, user, PASSWORD, Policy=policy), of_key):
        result = testbed.shell(session).attempt("sh", "token", "get", cluster.environment["OZONE_HDFS_URI"])
        assert_failed(result, "may not GET_DELEGATION_TOKEN")


def test_a_name_can_have_the_letters_of_any_script(testbed, ldap):
    name, cluster = "jürgen", testbed.cluster
    ldap.join("analysts", ldap.add_user(name))
    assert_failed(testbed.attempt("s3", "getsecret", "-u", name), "ozone s3 accesskey create")
    keys = s3.exported(testbed.ozone("s3", "accesskey", "create", "-u", name, "-e"))
    session = sts_login(cluster, name.upper(), PASSWORD)
    clients = [S3(cluster, keys), S3(cluster, session), testbed.shell(session).hdfs()]
    clients.append(Console(cluster, "/session/password", user=name, password=PASSWORD))
    assert [can_read(client, "lake", "sales/a") for client in clients] == [True] * 4

    own = s3.client(cluster.environment["OZONE_S3_ENDPOINT"], keys)
    own.create_bucket(Bucket="juergen")
    own.put_object(Bucket="juergen", Key="a", Body=b"x")
    assert own.get_object_acl(Bucket="juergen", Key="a")["Owner"]["DisplayName"] == name
    testbed.ozone("s3", "user", "suspend", name)
    wait_for("the suspension holds", lambda: any(can_read(it, "lake", "sales/a") for it in clients[:2]), expected=False)


def test_only_the_right_password_shows_why_a_name_is_unusable(testbed, ldap):
    name = "ann lee"
    ldap.add_user(name)
    for password, cause in [("wrong", "the password is wrong"), (PASSWORD, "invalid user name")]:
        assert_failed(testbed.shell().log_in(name, password), cause)
        with pytest.raises(Refused, match=cause):
            Console(testbed.cluster, "/session/password", user=name, password=password)


def test_console_logs_in(testbed, user):
    console = Console(testbed.cluster, "/session/password", user=user, password=PASSWORD)
    assert console.call("GET", "/session/options")["password"]
    session = console.call("GET", "/session")
    assert (session["user"], session["isAdmin"], session["isTemporary"]) == (user, False, True)
    assert can_read(console, "lake", "sales/a")


def test_wrong_passwords_and_names_are_refused_alike(testbed, ldap, user):
    # An account in the directory must not stand for a user in om.local_users.
    ldap.add_user("svc-etl")
    names = ["*", f"{user}*", "a)(uid=*", f"{user})(objectClass=*", "nobody-here", "svc-etl"]
    shell, message = testbed.shell(), "the user name or the password is wrong"
    for name, password in [(user, "wrong"), (user, "*"), *((name, PASSWORD) for name in names)]:
        with pytest.raises(Refused, match=message):
            sts_login(testbed.cluster, name, password)
        with pytest.raises(Refused, match=message):
            Console(testbed.cluster, "/session/password", user=name, password=password)
        assert_failed(shell.log_in(name, password), message)
    assert output(shell.attempt("logout")) == "not logged in\n"


def test_empty_password_is_refused(testbed, user):
    for password in ("", "\0"):
        status, body = sts_request(testbed.cluster, user, password)
        assert status in (400, 403) and "SessionToken" not in body, (status, body)
        with pytest.raises(Refused):
            Console(testbed.cluster, "/session/password", user=user, password=password)
    assert_failed(testbed.shell().log_in(user, ""), "the password is empty")


def test_logs_have_refusals_but_no_passwords(testbed, user):
    sts_login(testbed.cluster, user, PASSWORD)
    with pytest.raises(Refused):
        sts_login(testbed.cluster, user, "grün-mistyped")

    def has_refusal():
        return any(user in line and "deny" in line for line in testbed.audit_lines())

    wait_for("the refusal is audited", has_refusal)
    logs = "".join(path.read_text() for path in [testbed.directory / "dev.log", *testbed.cluster.data.glob("log/*")])
    for secret in ("grün", "gr%C3%BCn", SERVICE_PASSWORD):
        assert secret not in logs
