package o3.differential;

import java.io.File;
import java.io.FileNotFoundException;
import java.io.IOException;
import java.net.URI;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.logging.LogManager;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.StorageType;
import org.apache.hadoop.hdfs.DFSClient;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.hdfs.HdfsConfiguration;
import org.apache.hadoop.hdfs.MiniDFSCluster;
import org.apache.hadoop.hdfs.protocol.LocatedBlock;
import org.apache.hadoop.hdfs.protocol.SnapshottableDirectoryStatus;
import org.apache.hadoop.hdfs.server.namenode.EditLogFileOutputStream;
import org.apache.hadoop.security.Groups;

/** The HDFS cluster that defines the expected results, and the questions that the test asks about its state. */
final class Reference implements AutoCloseable {
  private static final Duration RECOVERY_TIMEOUT = Duration.ofSeconds(60);

  private final MiniDFSCluster cluster;
  private final DistributedFileSystem fs;

  Reference(File directory) throws IOException {
    // The NameNode's HTTP server would warn about every POST.
    LogManager.getLogManager().reset();
    Configuration conf = new HdfsConfiguration();
    conf.set("hadoop.user.group.static.mapping.overrides", Target.GROUPS);
    // O3 does not record reads.
    conf.setLong("dfs.namenode.accesstime.precision", 0);
    // Small blocks and pages, so that small files and directories have several.
    conf.setLong("dfs.namenode.fs-limits.min-block-size", 512);
    conf.setInt("dfs.ls.limit", 2);
    conf.set("dfs.client.block.write.replace-datanode-on-failure.policy", "NEVER");
    conf.setInt("dfs.client.block.write.locateFollowingBlock.initial.delay.ms", 2);
    conf.setInt("dfs.client.block.write.locateFollowingBlock.retries", 14);
    // The first mapping of users to groups that a process loads is the one that it keeps.
    Groups.getUserToGroupsMappingService(conf);
    EditLogFileOutputStream.setShouldSkipFsyncForTesting(true);
    StorageType[] disks = {StorageType.DISK, StorageType.ARCHIVE};
    cluster = new MiniDFSCluster.Builder(conf, directory).numDataNodes(1).storageTypes(disks).build();
    cluster.waitActive();
    fs = cluster.getFileSystem();
  }

  /** Returns the cluster's endpoint for {@code webhdfs}, or its RPC endpoint for any other scheme. */
  Target target(String scheme) {
    URI web = URI.create("webhdfs://127.0.0.1:" + cluster.getNameNode().getHttpAddress().getPort());
    return new Target(scheme.equals("webhdfs") ? web : cluster.getURI()) {
      /** Within a block, a writer sees only a failed pipeline. The NameNode knows what became of its lease. */
      @Override
      void explainFailedWriter(Client client, long fileId) throws IOException {
        DFSClient dfs = client.rpc().getClient();
        dfs.getNamenode().fsync("/", fileId, dfs.getClientName(), -1);
      }

      @Override
      void awaitClosed(Path file) throws IOException, InterruptedException {
        Instant deadline = Instant.now().plus(RECOVERY_TIMEOUT);
        while (!fs.isFileClosed(file)) {
          if (Instant.now().isAfter(deadline)) {
            throw new IllegalStateException("HDFS did not recover " + file);
          }
          cluster.triggerHeartbeats();
          Thread.sleep(5);
        }
      }
    };
  }

  /** Returns whether the path is a file that is open for writing. */
  boolean isOpen(String path) throws IOException {
    try {
      return !fs.isFileClosed(new Path(path));
    } catch (FileNotFoundException e) {
      return false;
    }
  }

  /** Returns whether a file has a short block before its last, as after {@code concat}. */
  boolean hasUnevenBlocks(String path) throws IOException {
    long size = fs.getFileStatus(new Path(path)).getBlockSize();
    List<LocatedBlock> blocks = fs.getClient().getLocatedBlocks(path, 0, Long.MAX_VALUE).getLocatedBlocks();
    return blocks.stream().limit(Math.max(blocks.size() - 1, 0)).anyMatch(block -> block.getBlockSize() != size);
  }

  /** Returns whether any directory at or below {@code root} has a snapshot. */
  boolean hasSnapshots(String root) throws IOException {
    SnapshottableDirectoryStatus[] directories = fs.getSnapshottableDirListing();
    return directories != null && List.of(directories).stream().anyMatch(directory ->
        directory.getSnapshotNumber() > 0 && (directory.getFullPath() + "/").startsWith(root + "/"));
  }

  @Override
  public void close() {
    cluster.shutdown();
  }
}
