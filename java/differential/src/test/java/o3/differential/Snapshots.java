package o3.differential;

import java.util.List;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.hdfs.DFSUtilClient;
import org.apache.hadoop.hdfs.protocol.SnapshotDiffReport;
import org.apache.hadoop.hdfs.protocol.SnapshotDiffReport.DiffReportEntry;
import org.apache.hadoop.hdfs.protocol.SnapshotStatus;
import org.apache.hadoop.hdfs.protocol.SnapshottableDirectoryStatus;

/** The operations on snapshots. {@link Generator#any} sends the other operations into snapshots. */
record Snapshots(Generator g) {
  void register() {
    g.add(2, () -> allow(directory()));
    g.add(1, this::disallow);
    g.add(4, this::create);
    g.add(1, this::delete);
    g.add(1, this::rename);
    g.add(8, this::diff);
    g.add(1, this::list);
    g.add(1, this::listSnapshottable);
  }

  private String directory() {
    return g.chance(75) ? "/" : g.directory();
  }

  /** Returns the step that starts a sequence, so that most later calls find a snapshottable directory. */
  Step allowOnRoot() {
    return allow("/");
  }

  private Step allow(String path) {
    return g.admin("allowSnapshot", List.of(path), "", (c, out) -> {
      if (c.isWeb()) {
        c.web().allowSnapshot(c.path(path));
      } else {
        c.rpc().allowSnapshot(c.path(path));
      }
    });
  }

  private Step disallow() {
    String path = directory();
    return g.admin("disallowSnapshot", List.of(path), "", (c, out) -> {
      if (c.isWeb()) {
        c.web().disallowSnapshot(c.path(path));
      } else {
        c.rpc().disallowSnapshot(c.path(path));
      }
    });
  }

  private Step create() {
    String path = directory();
    String name = g.pick(Generator.SNAPSHOTS);
    // In HDFS, a file that was open goes on growing in the snapshot, so there is no fixed content to compare.
    return g.run.hasWriters() ? null : g.change("createSnapshot", List.of(path), name,
        (c, out) -> out.result(c.relative(c.fs().createSnapshot(c.path(path), name))));
  }

  private Step delete() {
    String path = directory();
    String name = g.pick(Generator.SNAPSHOTS);
    return g.change("deleteSnapshot", List.of(path), name, (c, out) -> c.fs().deleteSnapshot(c.path(path), name));
  }

  private Step rename() {
    String path = directory();
    String from = g.pick(Generator.SNAPSHOTS);
    String to = g.pick(Generator.SNAPSHOTS);
    return g.change("renameSnapshot", List.of(path), from + " " + to,
        (c, out) -> c.fs().renameSnapshot(c.path(path), from, to));
  }

  private Step diff() {
    String path = directory();
    String from = g.chance(90) ? g.pick(Generator.SNAPSHOTS) : "";
    String to = g.chance(40) ? g.pick(Generator.SNAPSHOTS) : "";
    return g.query("getSnapshotDiffReport", List.of(path), "'" + from + "' '" + to + "'", (c, out) -> {
      SnapshotDiffReport report = c.isWeb()
          ? c.web().getSnapshotDiffReport(c.path(path), from, to)
          : c.rpc().getSnapshotDiffReport(c.path(path), from, to);
      for (DiffReportEntry entry : report.getDiffList()) {
        String target = entry.getTargetPath() == null ? "yes" : DFSUtilClient.bytes2String(entry.getTargetPath());
        out.put("/" + DFSUtilClient.bytes2String(entry.getSourcePath()), "diff" + entry.getType(), target);
      }
    });
  }

  private Step list() {
    String path = directory();
    return g.query("getSnapshotListing", List.of(path), "", (c, out) -> {
      Path directory = c.path(path);
      SnapshotStatus[] found =
          c.isWeb() ? c.web().getSnapshotListing(directory) : c.rpc().getSnapshotListing(directory);
      List<SnapshotStatus> snapshots = found == null ? List.of() : List.of(found);
      for (SnapshotStatus snapshot : snapshots) {
        String name = c.relative(snapshot.getFullPath());
        out.put(name, "type", "snapshot");
        out.put(name, "idRank", snapshots.stream().filter(s -> s.getSnapshotID() < snapshot.getSnapshotID()).count());
        out.put(name, "owner", snapshot.getDirStatus().getOwner());
        out.put(name, "permission", snapshot.getDirStatus().getPermission());
      }
    });
  }

  private Step listSnapshottable() {
    return g.query("getSnapshottableDirListing", List.of(), "", (c, out) -> {
      SnapshottableDirectoryStatus[] found =
          c.isWeb() ? c.web().getSnapshottableDirectoryList() : c.rpc().getSnapshottableDirListing();
      for (SnapshottableDirectoryStatus directory : found == null ? new SnapshottableDirectoryStatus[0] : found) {
        if ((directory.getFullPath() + "/").startsWith(c.session().root + "/")) {
          String name = c.relative(directory.getFullPath());
          out.put(name, "type", "snapshottable");
          out.put(name, "snapshotNumber", directory.getSnapshotNumber());
          out.put(name, "snapshotQuota", directory.getSnapshotQuota());
          out.put(name, "owner", directory.getDirStatus().getOwner());
        }
      }
    });
  }
}
