package o3.differential;

import java.io.IOException;
import java.util.HashMap;
import java.util.Map;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathHandle;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.io.IOUtils;

/**
 * The state of one sequence on one filesystem: its root directory, its open writers and its saved references.
 *
 * <p>Times and file ids differ between the filesystems, so the session replaces each with a label that says when it
 * first appeared. Equal labels mean that a value changed in the same step, or stayed the same, on both.
 */
final class Session implements AutoCloseable {
  /** Steps set only times below this one, which is in 2001. Such times are compared by value. */
  static final long EXPLICIT_TIME_MAX = 1_000_000_000_000L;

  final Target target;
  final String root;
  final Map<Integer, FSDataOutputStream> writers = new HashMap<>();
  final Map<Integer, PathHandle> handles = new HashMap<>();
  final Map<Integer, Long> inodes = new HashMap<>();
  private final Map<Long, String> times = new HashMap<>();
  private final Map<Long, String> ids = new HashMap<>();
  private int stepNumber;

  Session(Target target, String root) throws IOException, InterruptedException {
    this.target = target;
    this.root = root;
    FileSystem fs = target.connection(Target.SUPERUSER);
    // The parent is the test's own too, because the two filesystems' roots may have different permissions.
    fs.mkdirs(new Path(root));
    fs.setPermission(new Path(root), new FsPermission((short) 0777));
    fs.setOwner(new Path(root), "alice", "staff");
  }

  Client client(String user) throws IOException, InterruptedException {
    return new Client(target.connection(user), this);
  }

  /** Runs a step. An exception is a result like any other. */
  Observation run(int number, Step step) throws IOException, InterruptedException {
    if (step.changes()) {
      stepNumber = number;
      // Times have a resolution of 1 ms, and two steps must not share one.
      Thread.sleep(2);
    }
    Client client = client(step.user());
    Observation out = new Observation(client);
    try {
      step.action().run(client, out);
    } catch (Exception e) {
      out.fail(e);
    }
    return out;
  }

  /** Counts a step that only the other filesystem runs. */
  void skip(int number) {
    stepNumber = number;
  }

  String timeLabel(long time) {
    return time < EXPLICIT_TIME_MAX ? "" + time : times.computeIfAbsent(time, t -> "time of step " + stepNumber);
  }

  String idLabel(long id, String path) {
    return ids.computeIfAbsent(id, i -> "id of " + path + " after step " + stepNumber);
  }

  /** Closes the writers, and deletes the root directory with all snapshots below it. */
  @Override
  public void close() throws IOException, InterruptedException {
    // A writer that lost its lease cannot be closed.
    writers.values().forEach(IOUtils::closeStream);
    FileSystem fs = target.connection(Target.SUPERUSER);
    deleteSnapshots(fs, fs.getFileStatus(new Path(root)));
    fs.delete(new Path(root).getParent(), true);
  }

  private static void deleteSnapshots(FileSystem fs, FileStatus directory) throws IOException {
    Path snapshots = new Path(directory.getPath(), ".snapshot");
    if (fs.exists(snapshots)) {
      for (FileStatus snapshot : fs.listStatus(snapshots)) {
        fs.deleteSnapshot(directory.getPath(), snapshot.getPath().getName());
      }
    }
    for (FileStatus child : fs.listStatus(directory.getPath())) {
      if (child.isDirectory()) {
        deleteSnapshots(fs, child);
      }
    }
  }
}
