"""Hadoop's clients with Kerberos, against a secure cluster.

The gateway requires the protection in $OZONE_PROTECTION: authentication, integrity or privacy (the default).
"""

import getpass
import os

import pytest

from harness.dev import dev_cluster
from harness.hadoop import check_contract, require_jdk, script, write_site
from harness.paths import CLIENTS
from harness.program import run
from harness.tools import install

pytestmark = pytest.mark.soak

PROTECTION = os.environ.get("OZONE_PROTECTION", "privacy")
NUMBERS = "".join(f"{number}\n" for number in range(1, 100_001))


@pytest.fixture
def cluster(directory, kdc):
    principal = f"nn/localhost@{kdc.realm}"
    core_site = {
        "hadoop.security.authentication": "kerberos",
        "dfs.namenode.kerberos.principal": principal,
        "hadoop.rpc.protection": PROTECTION,
        "dfs.data.transfer.protection": PROTECTION,
        "dfs.encrypt.data.transfer.cipher.suites": "AES/CTR/NoPadding",
    }
    write_site(directory / "conf/core-site.xml", core_site)
    (directory / "numbers").write_text(NUMBERS)
    settings = [
        f"fs.kerberos.keytab={kdc.keytab('gateway', 'nn/localhost', 'HTTP/localhost')}",
        f"fs.kerberos.principal={principal}",
        f"fs.rpc_protection={PROTECTION}",
        f"fs.data_transfer_protection={PROTECTION}",
        "fs.proxy_users.hive.hosts=127.0.0.1",
        "fs.proxy_users.hive.users=bob",
        # The contract tests change the root directory and safe mode.
        f"om.admins=alice,{getpass.getuser()}",
    ]
    with dev_cluster(directory, "--secure", settings=settings, variables=kdc.variables) as cluster:
        yield cluster


@pytest.fixture
def alice(kdc):
    return kdc.kinit("alice", kdc.keytab("alice", "alice"))


def test_shell_after_kinit_and_as_proxy_user(directory, kdc, cluster, alice):
    def dfs(user, *arguments):
        options = [kdc.java_option, f"-Xbootclasspath/a:{directory}/conf"]
        return script("hadoop-client.sh", *options, "org.apache.hadoop.fs.FsShell", *arguments, variables=user)

    hdfs, numbers = cluster.environment["OZONE_HDFS_URI"], directory / "numbers"
    dfs(alice, "-put", numbers, f"{hdfs}/numbers")
    dfs(alice, "-appendToFile", numbers, f"{hdfs}/numbers")
    assert dfs(alice, "-cat", f"{cluster.environment['OZONE_OFS_URI']}/s3v/hdfs/numbers") == 2 * NUMBERS
    hive = kdc.kinit("hive", kdc.keytab("hive", "hive"))
    dfs(hive | {"HADOOP_PROXY_USER": "bob"}, "-put", numbers, f"{hdfs}/bob")
    assert dfs(alice, "-stat", "%u", f"{hdfs}/numbers", f"{hdfs}/bob").split() == ["alice", "bob"]


def test_curl_negotiates_over_webhdfs(directory, cluster, alice):
    url = cluster.environment["OZONE_WEBHDFS_TLS_ENDPOINT"].replace("127.0.0.1", "localhost") + "/webhdfs/v1/curl"
    curl = ["curl", "-fsSL", "--noproxy", "*", "--negotiate", "-u", ":", "--cacert", cluster.data / "tls.pem"]
    run([*curl, "-T", directory / "numbers", f"{url}?op=CREATE"], alice)
    assert run([*curl, f"{url}?op=OPEN"], alice) == NUMBERS


def test_spark_logs_in_with_keytab(directory, kdc, cluster):
    require_jdk()
    programs = install("Spark", "scripts/clients.sh spark/requirements.txt")
    command = [f"{programs}/spark-submit", "--master", "local[2]", "--conf", "spark.ui.enabled=false"]
    command += ["--principal", f"spark@{kdc.realm}", "--keytab", kdc.keytab("spark", "spark")]
    command += ["--driver-java-options", kdc.java_option]
    command += [CLIENTS / "spark/job.py", f"{cluster.environment['OZONE_HDFS_URI']}/spark", "spark"]
    variables = kdc.variables | {"KRB5CCNAME": f"{directory}/absent.cache", "HADOOP_CONF_DIR": f"{directory}/conf"}
    variables |= {"PATH": f"{programs}:{os.environ['PATH']}", "SPARK_LOCAL_IP": "127.0.0.1"}
    run(command, variables, timeout=900, cwd=directory)


def test_contract(directory, cluster, alice):
    uri = cluster.environment["OZONE_HDFS_URI"]
    check_contract("--kerberos", directory / "conf/core-site.xml", uri, variables=alice)


def test_service_id_with_om_principal(directory, cluster, alice):
    uri, variables = cluster.environment["OZONE_OFS_URI"], alice | {"OZONE_TEST_TOKENS": "kerberos"}
    check_contract("--kerberos", directory / "conf/core-site.xml", uri, "OmPrincipal", variables=variables)
