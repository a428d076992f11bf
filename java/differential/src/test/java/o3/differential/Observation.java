package o3.differential;

import java.io.IOException;
import java.io.InputStream;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.zip.CRC32;
import org.apache.hadoop.fs.BlockLocation;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.LocatedFileStatus;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.QuotaUsage;
import org.apache.hadoop.hdfs.protocol.HdfsFileStatus;
import org.apache.hadoop.ipc.RemoteException;

/** The results of a step, or the state of the tree, as named values that can be compared between filesystems. */
final class Observation {
  /** Names a value. {@code path} is relative to the sequence's root, and empty for the result of the call itself. */
  record Field(String path, String name) {}

  static final Field EXCEPTION = new Field("", "exception");

  final Map<Field, String> values = new LinkedHashMap<>();
  /** The exception's message. It is compared only for a denial. */
  String message = "";
  private final Client client;

  Observation(Client client) {
    this.client = client;
  }

  void put(String path, String name, Object value) {
    values.put(new Field(path, name), String.valueOf(value));
  }

  void result(Object value) {
    put("", "result", value);
  }

  void fail(Exception e) {
    values.put(EXCEPTION, e instanceof RemoteException remote ? remote.getClassName() : e.getClass().getName());
    message = String.valueOf(e.getMessage()).lines().findFirst().orElse("");
    if (isDenial()) {
      put("", "denial", message);
    }
  }

  /** Returns whether permissions made the call fail. */
  boolean isDenial() {
    return message.startsWith("Permission denied") || message.startsWith("User ");
  }

  /** Returns the class of the exception, or {@code none}. */
  String exception() {
    return values.getOrDefault(EXCEPTION, "none");
  }

  /** Returns whether the call neither threw an exception nor returned {@code false}. */
  boolean succeeded() {
    return !values.containsKey(EXCEPTION) && !"false".equals(values.get(new Field("", "result")));
  }

  void status(FileStatus status) {
    status(client.relative(status.getPath()), status);
  }

  void status(String path, FileStatus status) {
    Session session = client.session();
    put(path, "type", status.isDirectory() ? "directory" : status.isSymlink() ? "symlink" : "file");
    put(path, "length", status.getLen());
    put(path, "replication", status.getReplication());
    put(path, "blockSize", status.getBlockSize());
    put(path, "modificationTime", session.timeLabel(status.getModificationTime()));
    put(path, "accessTime", session.timeLabel(status.getAccessTime()));
    put(path, "permission", status.getPermission());
    put(path, "owner", status.getOwner());
    put(path, "group", status.getGroup());
    put(path, "hasAcl", status.hasAcl());
    put(path, "isEncrypted", status.isEncrypted());
    put(path, "isErasureCoded", status.isErasureCoded());
    put(path, "isSnapshotEnabled", status.isSnapshotEnabled());
    if (status instanceof HdfsFileStatus hdfs) {
      put(path, "fileId", session.idLabel(hdfs.getFileId(), path));
      put(path, "childrenNum", hdfs.getChildrenNum());
      put(path, "storagePolicy", hdfs.getStoragePolicy());
    }
    if (status instanceof LocatedFileStatus located && located.getBlockLocations() != null) {
      blocks(path, located.getBlockLocations());
    }
  }

  /** Records each entry, and the order of the entries. */
  void listing(List<? extends FileStatus> entries) {
    entries.forEach(this::status);
    put("", "order", entries.stream().map(entry -> client.relative(entry.getPath())).toList());
  }

  /** Records the byte ranges of blocks. Their hosts depend on the cluster, and are not compared. */
  void blocks(String path, BlockLocation[] blocks) {
    put(path, "blocks", Arrays.stream(blocks).map(block -> block.getOffset() + "+" + block.getLength()).toList());
  }

  void content(String path, InputStream in) throws IOException {
    byte[] bytes = in.readAllBytes();
    CRC32 crc = new CRC32();
    crc.update(bytes);
    put(path, "content", bytes.length + " bytes with CRC " + Long.toHexString(crc.getValue()));
  }

  void xattrs(String path, Map<String, byte[]> xattrs) {
    Map<String, String> sorted = new TreeMap<>();
    xattrs.forEach((name, value) -> sorted.put(name, value == null ? "null" : HexFormat.of().formatHex(value)));
    put(path, "xattrs", sorted);
  }

  void usage(String path, QuotaUsage usage) {
    put(path, "quota", usage.getQuota());
    put(path, "spaceQuota", usage.getSpaceQuota());
    put(path, "spaceConsumed", usage.getSpaceConsumed());
    put(path, "fileAndDirectoryCount", usage.getFileAndDirectoryCount());
  }

  /**
   * Records the status of every entry. With {@code deep}, also records contents, ACLs, extended attributes and the
   * trees of all snapshots.
   */
  static Observation tree(Client client, boolean deep) {
    Observation out = new Observation(client);
    try {
      out.walk(client.fs().getFileStatus(client.path("/")), deep);
    } catch (IOException e) {
      out.fail(e);
    }
    return out;
  }

  private void walk(FileStatus status, boolean deep) throws IOException {
    Path path = status.getPath();
    String relative = client.relative(path);
    status(relative, status);
    if (deep) {
      put(relative, "acl", client.fs().getAclStatus(path).getEntries());
      xattrs(relative, client.fs().getXAttrs(path));
    }
    if (status.isFile()) {
      if (deep) {
        try (InputStream in = client.fs().open(path)) {
          content(relative, in);
        }
      }
      return;
    }
    List<FileStatus> children = new ArrayList<>(List.of(client.fs().listStatus(path)));
    children.sort(null);
    Path snapshots = new Path(path, ".snapshot");
    if (deep && !relative.contains(".snapshot") && client.fs().exists(snapshots)) {
      children.addAll(List.of(client.fs().listStatus(snapshots)));
    }
    for (FileStatus child : children) {
      walk(child, deep);
    }
  }

  /** Returns the paths of all recorded entries of a type: {@code file} or {@code directory}. */
  List<String> paths(String type) {
    return values.entrySet().stream()
        .filter(entry -> entry.getKey().name().equals("type") && entry.getValue().equals(type))
        .map(entry -> entry.getKey().path())
        .toList();
  }
}
