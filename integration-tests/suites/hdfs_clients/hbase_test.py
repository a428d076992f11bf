"""HBase with its default write-ahead log loses no row while HBase and a gateway are killed."""

import pytest

from harness.daemon import daemon, free_ports
from harness.hadoop import class_path, java_21, write_site
from harness.paths import CLIENTS
from harness.program import run

pytestmark = pytest.mark.soak

FAILOVER = "org.apache.hadoop.hdfs.server.namenode.ha.ConfiguredFailoverProxyProvider"
OPENED = "java.io java.lang java.lang.reflect java.nio java.util jdk.internal.misc jdk.internal.ref sun.nio.ch".split()


def configure(home, addresses):
    """Writes hbase-site.xml, which contains only addresses and paths."""
    properties = {
        "hbase.rootdir": "hdfs://o3/hbase",
        "hbase.tmp.dir": home / "tmp",
        "dfs.nameservices": "o3",
        "dfs.ha.namenodes.o3": "a,b",
        "dfs.namenode.rpc-address.o3.a": addresses[0],
        "dfs.namenode.rpc-address.o3.b": addresses[1],
        "dfs.client.failover.proxy.provider.o3": FAILOVER,
        "hbase.zookeeper.property.clientPort": free_ports(1)[0],
        "hbase.master.hostname": "localhost",
        "hbase.unsafe.regionserver.hostname": "localhost",
    }
    for role in ("hbase.master", "hbase.regionserver"):
        properties |= {f"{role}.port": 0, f"{role}.info.port": -1, f"{role}.ipc.address": "127.0.0.1"}
    write_site(home / "hbase-site.xml", properties)


def test_hbase(directory, gateways):
    home, libraries = directory / "hbase", class_path("hbase")
    jdk = java_21() / "bin"
    run([jdk / "javac", "-proc:none", "-cp", libraries, "-d", home, CLIENTS / "hbase/Workload.java"])
    java = [jdk / "java", "-Xmx1g", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", f"-Djava.io.tmpdir={home}"]
    java += ["-cp", f"{home}:{CLIENTS}/hbase:{libraries}"]
    java += ["-Dorg.apache.hbase.thirdparty.io.netty.tryReflectionSetAccessible=true"]
    java += [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in OPENED]

    def hbase(log):
        """Runs the master, a region server and ZooKeeper in one process, which ends with SIGKILL."""
        command = [*java, "org.apache.hadoop.hbase.master.HMaster", "start"]
        return daemon(command, log, lambda: b"Master has completed initialization" in log.read_bytes())

    first_gateway = gateways.start(0)
    gateways.start(1)
    configure(home, gateways.addresses)
    with hbase(log := directory / "hbase1.log"):
        run([*java, "Workload", "create", "put:0:1000", "flush", "put:1000:2000"])
        assert all(text in log.read_bytes() for text in (b"New WAL", b"AsyncFSWALProvider")), "asyncfs was not used"
    # The second half of the rows is only in the write-ahead log, whose lease HBase must recover.
    with hbase(directory / "hbase2.log"):
        run([*java, "Workload", "verify:2000", "put:2000:2500"])
        first_gateway.kill()
        first_gateway.wait()
        run([*java, "Workload", "put:2500:3000"])
    with hbase(directory / "hbase3.log"):
        run([*java, "Workload", "verify:3000"])
