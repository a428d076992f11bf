package o3.differential;

import java.io.IOException;
import java.net.URI;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;

/** One of the two filesystems under one scheme, with a connection for each user. */
class Target implements AutoCloseable {
  /** Administers both filesystems and reads their trees. HDFS runs as this user, who must be an admin of O3. */
  static final String SUPERUSER = System.getProperty("user.name");
  /** The users that run steps. Each has its own client, so they compete for leases. */
  static final List<String> USERS = List.of("alice", "bob", "carol");
  /** The groups of these users, in the syntax of HDFS. The cluster must have the same. */
  static final String GROUPS = "alice=staff,wheel;bob=staff;carol=guests";

  final URI uri;
  private final Map<String, FileSystem> connections = new HashMap<>();

  Target(URI uri) {
    this.uri = uri;
  }

  FileSystem connection(String user) throws IOException, InterruptedException {
    if (!connections.containsKey(user)) {
      connections.put(user, FileSystem.newInstance(uri, configuration(user), user));
    }
    return connections.get(user);
  }

  private static Configuration configuration(String user) {
    Configuration conf = new Configuration();
    // The reference has one DataNode, which reports a block a moment after the client has finished it.
    conf.set("dfs.client.block.write.replace-datanode-on-failure.policy", "NEVER");
    conf.setInt("dfs.client.block.write.locateFollowingBlock.initial.delay.ms", 2);
    conf.setInt("dfs.client.block.write.locateFollowingBlock.retries", 14);
    // A writer that lost its lease must not keep the client's later writers from using the only DataNode.
    conf.setInt("dfs.client.write.exclude.nodes.cache.expiry.interval.millis", 1);
    // O3 announces a restart to a writer that lost its lease, for which the client would wait 4 s.
    conf.set("dfs.client.datanode-restart.timeout", "0s");
    if (user.equals("bob")) {
      conf.set("dfs.checksum.combine.mode", "COMPOSITE_CRC");
      conf.set("fs.permissions.umask-mode", "027");
    }
    return conf;
  }

  /** Waits until a file's block recovery has ended. O3 has none: it finishes the work before it responds. */
  void awaitClosed(Path file) throws IOException, InterruptedException {
    throw new IllegalStateException("the call returned before " + file + " was closed");
  }

  /** Throws the reason for a writer's failure, if the writer cannot know it. O3 reports the reason to the writer. */
  void explainFailedWriter(Client client, long fileId) throws IOException {}

  @Override
  public void close() throws IOException {
    for (FileSystem fs : connections.values()) {
      fs.close();
    }
  }
}
