"""Each release of Hadoop's client cuts its packets in its own way. None may look like a flush."""

import filecmp
import os

import pytest

from harness.dev import dev_cluster
from harness.hadoop import class_path, java_21, stored_blocks
from harness.program import run

pytestmark = pytest.mark.soak

BLOCK = 32 << 20


@pytest.mark.parametrize("version", ["2.10.2", "3.1.4", "3.3.6", "3.4.2", "3.5.0"])
def test_a_file_of_three_blocks_is_not_fragmented(directory, version):
    (directory / "core-site.xml").write_text("<configuration/>")
    libraries = f"{directory}:{class_path('hadoop-versions', f'hadoop.version={version}')}"
    java = "java" if version == "3.5.0" else java_21() / "bin/java"
    source, copy = directory / "source", directory / "copy"
    source.write_bytes(os.urandom(3 * BLOCK - 1000))
    with dev_cluster(directory) as cluster:
        shell = [java, "-Xmx512m", "-XX:+UseSerialGC", "-cp", libraries, "org.apache.hadoop.fs.FsShell"]
        shell += [f"-Dfs.defaultFS={cluster.environment['OZONE_HDFS_URI']}", f"-Ddfs.blocksize={BLOCK}"]
        run([*shell, "-put", source, "/file"])
        run([*shell, "-get", "/file", copy])
        assert filecmp.cmp(source, copy, shallow=False)
        # A pause of the client can end a stored block too. A false flush would end one every 2 MiB.
        assert len(stored_blocks(cluster, "/s3v/hdfs/file")) < BLOCK // (2 << 20)
