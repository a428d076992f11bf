package o3.differential;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.FileNotFoundException;
import java.io.InputStream;
import java.util.ArrayList;
import java.util.EnumSet;
import java.util.List;
import org.apache.hadoop.fs.ContentSummary;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Options.HandleOpt;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathHandle;
import org.apache.hadoop.fs.permission.FsAction;
import org.apache.hadoop.hdfs.protocol.DirectoryListing;
import org.apache.hadoop.hdfs.protocol.HdfsFileStatus;
import org.apache.hadoop.hdfs.protocol.OpenFilesIterator.OpenFilesType;
import org.apache.hadoop.util.functional.RemoteIterators;

/** The operations that only read. */
record Queries(Generator g) {
  /** The number of inode ids, and of path handles, that a sequence keeps. */
  private static final int SLOTS = 2;

  /** A query that has only a path as its argument. */
  private interface Query {
    void run(Client client, String path, Observation out) throws Exception;
  }

  void register(boolean isWeb) {
    add(3, "getFileStatus", (c, path, out) -> out.status(c.fs().getFileStatus(c.path(path))));
    add(1, "getFileLinkStatus", (c, path, out) -> out.status(c.fs().getFileLinkStatus(c.path(path))));
    add(2, "listStatus", (c, path, out) -> out.listing(List.of(c.fs().listStatus(c.path(path)))));
    add(2, "listStatusIterator",
        (c, path, out) -> out.listing(RemoteIterators.toList(c.fs().listStatusIterator(c.path(path)))));
    add(2, "listLocatedStatus",
        (c, path, out) -> out.listing(RemoteIterators.toList(c.fs().listLocatedStatus(c.path(path)))));
    add(3, "getContentSummary", Queries::contentSummary);
    add(2, "getQuotaUsage", (c, path, out) -> out.usage(path, c.fs().getQuotaUsage(c.path(path))));
    add(1, "getStoragePolicy", (c, path, out) -> out.result(c.fs().getStoragePolicy(c.path(path))));
    add(1, "getErasureCodingPolicy", (c, path, out) -> out.result(
        c.isWeb() ? c.web().getErasureCodingPolicy(c.path(path)) : c.rpc().getErasureCodingPolicy(c.path(path))));
    g.add(4, this::access);
    g.add(2, this::listAfter);
    g.add(2, this::glob);
    g.add(4, this::read);
    g.add(2, this::blockLocations);
    g.add(2, this::checksum);
    if (!isWeb) {
      g.add(2, this::saveInode);
      g.add(3, this::useInode);
      g.add(2, this::saveHandle);
      g.add(3, this::openHandle);
      g.add(2, this::listOpenFiles);
      g.add(1, this::enclosingRoot);
    }
  }

  private void add(int weight, String operation, Query query) {
    g.add(weight, () -> {
      String path = g.any();
      return g.query(operation, List.of(path), "", (c, out) -> query.run(c, path, out));
    });
  }

  private static void contentSummary(Client c, String path, Observation out) throws Exception {
    ContentSummary summary = c.fs().getContentSummary(c.path(path));
    out.usage(path, summary);
    out.put(path, "totalLength", summary.getLength());
    out.put(path, "fileCount", summary.getFileCount());
    out.put(path, "directoryCount", summary.getDirectoryCount());
    out.put(path, "erasureCodingPolicy", summary.getErasureCodingPolicy());
    out.put(path, "snapshotUsage", List.of(summary.getSnapshotLength(), summary.getSnapshotFileCount(),
        summary.getSnapshotDirectoryCount(), summary.getSnapshotSpaceConsumed()));
  }

  private Step listOpenFiles() {
    String path = g.chance(50) ? "/" : g.existing("directory");
    return g.admin("listOpenFiles", List.of(path), "", (c, out) -> {
      var files = c.rpc().listOpenFiles(EnumSet.of(OpenFilesType.ALL_OPEN_FILES), c.path(path).toString());
      out.result(RemoteIterators.toList(files).stream().map(file -> file.getFilePath()).sorted().toList());
    });
  }

  private Step enclosingRoot() {
    String path = g.existing("directory");
    return g.admin("getEnclosingRoot", List.of(path), "",
        (c, out) -> out.result(c.fs().getEnclosingRoot(c.path(path)).toUri().getPath()));
  }

  private Step access() {
    String path = g.any();
    FsAction action = g.pick(List.of(FsAction.values()));
    return g.query("access", List.of(path), action, (c, out) -> c.fs().access(c.path(path), action));
  }

  /** Resumes a listing from any name, as a client does whose previous page ended there. */
  private Step listAfter() {
    String path = g.existing("directory");
    String name = g.pick(Generator.NAMES);
    return g.query("listAfter", List.of(path), name, (c, out) -> {
      List<FileStatus> entries = new ArrayList<>();
      byte[] after = name.getBytes(UTF_8);
      while (after != null) {
        after = c.isWeb() ? webPage(c, c.path(path), after, entries) : rpcPage(c, c.path(path), after, entries);
      }
      out.listing(entries);
    });
  }

  /** Adds a page to {@code entries}, and returns the name after which the next page starts, or null at the end. */
  private static byte[] rpcPage(Client c, Path path, byte[] after, List<FileStatus> entries) throws Exception {
    DirectoryListing page = c.rpc().getClient().listPaths(path.toString(), after);
    if (page == null) {
      throw new FileNotFoundException(path.toString());
    }
    for (HdfsFileStatus entry : page.getPartialListing()) {
      entries.add(entry.makeQualified(c.fs().getUri(), path));
    }
    return page.hasMore() ? page.getLastName() : null;
  }

  private static byte[] webPage(Client c, Path path, byte[] after, List<FileStatus> entries) throws Exception {
    FileSystem.DirectoryEntries page = c.web().listStatusBatch(path, after);
    entries.addAll(List.of(page.getEntries()));
    return page.hasMore() ? page.getToken() : null;
  }

  private Step glob() {
    String pattern = g.pick(List.of("/*", "/*/*", "/a*/b", "/{a,b}/?", "/*/a/*", "/a/b"));
    return g.query("globStatus", List.of(), pattern, (c, out) -> {
      FileStatus[] found = c.fs().globStatus(c.path(pattern));
      out.result(found == null ? null : found.length);
      out.listing(found == null ? List.of() : List.of(found));
    });
  }

  private Step read() {
    String path = g.file();
    long offset = g.pick(List.of(0, 0, 0, 1, 512, 1024, 1500));
    return g.query("read", List.of(path), "from " + offset, (c, out) -> {
      try (FSDataInputStream in = c.fs().open(c.path(path))) {
        in.seek(offset);
        out.content(path, in);
      }
    });
  }

  private Step blockLocations() {
    String path = g.file();
    long offset = g.pick(List.of(0, 0, 1, 1024, 5000));
    long length = g.pick(List.of(1, 1024, 1 << 20));
    return g.query("getFileBlockLocations", List.of(path), offset + "+" + length,
        (c, out) -> out.blocks(path, c.fs().getFileBlockLocations(c.path(path), offset, length)));
  }

  private Step checksum() {
    String path = g.file();
    return g.query("getFileChecksum", List.of(path), "",
        (c, out) -> out.put(path, "checksum", c.fs().getFileChecksum(c.path(path))));
  }

  private Step saveInode() {
    String path = g.any();
    int slot = g.below(SLOTS);
    return path.contains(".snapshot") ? null : g.query("saveInode", List.of(path), "inode " + slot, (c, out) ->
        c.session().inodes.put(slot, ((HdfsFileStatus) c.fs().getFileStatus(c.path(path))).getFileId()));
  }

  private Step useInode() {
    int slot = g.below(SLOTS);
    String rest = g.chance(70) ? "" : "/" + g.pick(Generator.NAMES);
    boolean reads = g.chance(40);
    return g.query(reads ? "readInode" : "statInode", List.of(), "inode " + slot + rest, (c, out) -> {
      Long id = c.session().inodes.get(slot);
      if (id == null) {
        return;
      }
      Path path = new Path("/.reserved/.inodes/" + id + rest);
      if (reads) {
        try (InputStream in = c.fs().open(path)) {
          out.content("inode", in);
        }
      } else {
        out.status("inode", c.fs().getFileStatus(path));
      }
    });
  }

  private Step saveHandle() {
    String path = g.file();
    int slot = g.below(SLOTS);
    boolean mayChange = g.chance(70);
    boolean mayMove = g.chance(70);
    String arguments = "handle " + slot + ", changed=" + mayChange + ", moved=" + mayMove;
    return path.contains(".snapshot") ? null : g.query("getPathHandle", List.of(path), arguments, (c, out) -> {
      FileStatus status = c.fs().getFileStatus(c.path(path));
      c.session().handles.put(slot,
          c.fs().getPathHandle(status, HandleOpt.changed(mayChange), HandleOpt.moved(mayMove)));
    });
  }

  private Step openHandle() {
    int slot = g.below(SLOTS);
    return g.query("openHandle", List.of(), "handle " + slot, (c, out) -> {
      PathHandle handle = c.session().handles.get(slot);
      if (handle != null) {
        try (InputStream in = c.fs().open(handle)) {
          out.content("handle", in);
        }
      }
    });
  }
}
