package o3.differential;

import static org.apache.hadoop.fs.CreateFlag.APPEND;
import static org.apache.hadoop.fs.CreateFlag.CREATE;
import static org.apache.hadoop.fs.CreateFlag.OVERWRITE;

import java.io.OutputStream;
import java.util.ArrayList;
import java.util.EnumSet;
import java.util.List;
import java.util.stream.Stream;
import org.apache.hadoop.fs.CreateFlag;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Options.ChecksumOpt;
import org.apache.hadoop.fs.Options.Rename;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.protocol.HdfsConstants;
import org.apache.hadoop.util.DataChecksum;

/** The operations that change the namespace, the contents of files, quotas and storage policies. */
record Changes(Generator g) {
  static final int BUFFER_SIZE = 4096;

  void register(boolean isWeb, boolean withNameQuotas) {
    g.add(8, this::mkdirs);
    g.add(14, () -> create(isWeb));
    g.add(5, this::append);
    g.add(5, this::rename);
    g.add(5, this::renameWithOptions);
    g.add(4, this::delete);
    g.add(3, this::truncate);
    g.add(3, this::concat);
    g.add(1, this::setReplication);
    g.add(2, () -> setQuota(withNameQuotas));
    g.add(1, this::setStoragePolicy);
    g.add(1, this::setErasureCodingPolicy);
    if (!isWeb) {
      g.add(2, this::mkdir);
      g.add(1, this::createWithPolicy);
      g.add(1, this::createWithChecksum);
    }
  }

  static FsPermission permission(Generator g) {
    List<Integer> modes = List.of(0777, 0777, 0777, 0775, 0755, 0750, 0733, 0711, 0666, 0644, 0600, 0500, 0, 01777);
    return new FsPermission(g.pick(modes).shortValue());
  }

  private Step mkdirs() {
    String path = g.chance(85) ? g.newPath() : g.any();
    FsPermission permission = permission(g);
    return g.change("mkdirs", List.of(path), permission,
        (c, out) -> out.result(c.fs().mkdirs(c.path(path), permission)));
  }

  private Step mkdir() {
    String path = g.newPath();
    FsPermission permission = permission(g);
    return g.change("mkdir", List.of(path), permission,
        (c, out) -> out.result(c.rpc().mkdir(c.path(path), permission)));
  }

  private Step create(boolean isWeb) {
    String path = g.chance(75) ? g.newPath() : g.any();
    boolean isRecursive = g.chance(75);
    List<EnumSet<CreateFlag>> choices = new ArrayList<>(
        List.of(EnumSet.of(CREATE), EnumSet.of(CREATE), EnumSet.of(CREATE, OVERWRITE), EnumSet.of(CREATE, OVERWRITE)));
    // Hadoop's WebHDFS client sends the flags only for a create that is not recursive.
    if (!isWeb || !isRecursive) {
      choices.addAll(List.of(EnumSet.of(OVERWRITE), EnumSet.of(CREATE, APPEND)));
    }
    EnumSet<CreateFlag> flags = g.pick(choices);
    FsPermission permission = permission(g);
    long blockSize = g.blockSize();
    byte[] data = g.data();
    String arguments = flags + " " + permission + ", blocks of " + blockSize + ", " + data.length + " bytes";
    return g.change(isRecursive ? "create" : "createNonRecursive", List.of(path), arguments, (c, out) -> {
      FileSystem fs = c.fs();
      try (OutputStream stream = isRecursive
          ? fs.create(c.path(path), permission, flags, BUFFER_SIZE, g.replication, blockSize, null)
          : fs.createNonRecursive(c.path(path), permission, flags, BUFFER_SIZE, g.replication, blockSize, null)) {
        stream.write(data);
      }
    });
  }

  private Step createWithPolicy() {
    String path = g.newPath();
    String policy = g.pick(List.of("HOT", "COLD", "ALL_SSD", "RS-6-3-1024k"));
    return g.change("createWithPolicy", List.of(path), policy, (c, out) -> {
      var builder = c.rpc().createFile(c.path(path)).recursive().replication(g.replication);
      (policy.startsWith("RS") ? builder.ecPolicyName(policy) : builder.storagePolicyName(policy)).build().close();
      if (policy.startsWith("RS")) {
        // Neither cluster has the datanodes to append to the file.
        FileSystem admin = c.session().client(Target.SUPERUSER).fs();
        out.status(admin.getFileStatus(c.path(path)));
        admin.delete(c.path(path), false);
      }
    });
  }

  /** Deletes the file again, because HDFS has no checksum for a file whose blocks have different formats. */
  private Step createWithChecksum() {
    String path = g.newPath();
    var format = new ChecksumOpt(g.pick(List.of(DataChecksum.Type.CRC32, DataChecksum.Type.CRC32C)), 256 << g.below(2));
    long blockSize = g.blockSize();
    byte[] data = g.data();
    return g.change("createWithChecksum", List.of(path), format + ", " + data.length + " bytes", (c, out) -> {
      try (OutputStream stream = c.fs().create(c.path(path), FsPermission.getFileDefault(), EnumSet.of(CREATE),
          BUFFER_SIZE, g.replication, blockSize, null, format)) {
        stream.write(data);
      }
      try {
        out.result(c.fs().getFileChecksum(c.path(path)));
      } finally {
        c.session().client(Target.SUPERUSER).fs().delete(c.path(path), false);
      }
    });
  }

  private Step append() {
    String path = g.file();
    byte[] data = g.data();
    return g.change("append", List.of(path), data.length + " bytes", (c, out) -> {
      try (OutputStream stream = c.fs().append(c.path(path))) {
        stream.write(data);
      }
    });
  }

  private Step rename() {
    String from = g.belowRoot();
    String to = g.chance(50) ? g.newPath() : g.any();
    return g.change("rename", List.of(from, to), "", (c, out) -> out.result(c.fs().rename(c.path(from), c.path(to))));
  }

  @SuppressWarnings("deprecation")
  private Step renameWithOptions() {
    String from = g.belowRoot();
    String to = g.chance(50) ? g.newPath() : g.belowRoot();
    // Only O3 protects the destination by the sticky bit, and a rename on HDFS could not be undone.
    Rename option = g.run.isSticky(Generator.parent(to)) || g.chance(50) ? Rename.NONE : Rename.OVERWRITE;
    return g.change("rename2", List.of(from, to), option, (c, out) -> {
      if (c.isWeb()) {
        c.web().rename(c.path(from), c.path(to), option);
      } else {
        c.rpc().rename(c.path(from), c.path(to), option);
      }
    });
  }

  private Step delete() {
    String path = g.belowRoot();
    boolean recursive = g.chance(50);
    return g.change("delete", List.of(path), "recursive=" + recursive,
        (c, out) -> out.result(c.fs().delete(c.path(path), recursive)));
  }

  private Step truncate() {
    String path = g.file();
    long length = g.pick(List.of(0, 1, 100, 512, 1024, 2000));
    return g.change("truncate", List.of(path), length, (c, out) -> {
      if (!c.fs().truncate(c.path(path), length)) {
        c.awaitClosed(c.path(path));
      }
    });
  }

  private Step concat() {
    String target = g.file();
    List<String> siblings = g.run.paths("file").stream()
        .filter(path -> !path.equals(target) && Generator.parent(path).equals(Generator.parent(target)))
        .toList();
    List<String> paths = new ArrayList<>(List.of(target));
    do {
      paths.add(siblings.isEmpty() || g.chance(15) ? g.file() : g.pick(siblings));
    } while (g.chance(25));
    return g.change("concat", paths, "",
        (c, out) -> c.fs().concat(c.path(target), paths.stream().skip(1).map(c::path).toArray(Path[]::new)));
  }

  private Step setReplication() {
    String path = g.file();
    short replication = (short) (g.replication + 1);
    return g.change("setReplication", List.of(path), replication + ", and back", (c, out) -> {
      boolean isFile = c.fs().setReplication(c.path(path), replication);
      out.result(isFile);
      if (isFile) {
        out.put(path, "newReplication", c.fs().getFileStatus(c.path(path)).getReplication());
        c.fs().setReplication(c.path(path), g.replication);
      }
    });
  }

  private Step setQuota(boolean withNameQuotas) {
    String path = g.directory();
    long keep = HdfsConstants.QUOTA_DONT_SET;
    long reset = HdfsConstants.QUOTA_RESET;
    // The quota is never below the usage, because an overwrite in HDFS would then delete the file and fail.
    long used = Stream.concat(g.run.paths("file").stream(), g.run.paths("directory").stream())
        .filter(entry -> (entry + "/").startsWith(path + "/"))
        .count();
    boolean isTight = withNameQuotas && !path.equals("/") && used > 0;
    long names = g.pick(isTight ? List.of(used, used + 1, used + 3, keep, reset) : List.of(999L, reset));
    // No file reaches this space quota, because only HDFS charges a whole block for a file that is being written.
    long space = g.pick(List.of(1L << 40, keep, reset));
    return g.admin("setQuota", List.of(path), names + " names, " + space + " bytes",
        (c, out) -> c.fs().setQuota(c.path(path), names, space));
  }

  private Step setStoragePolicy() {
    String path = g.any();
    // Only O3 protects a directory's policies by the sticky bit.
    if (g.run.isSticky(path)) {
      return mkdirs();
    }
    if (g.chance(30)) {
      return g.change("unsetStoragePolicy", List.of(path), "", (c, out) -> c.fs().unsetStoragePolicy(c.path(path)));
    }
    String policy = g.pick(List.of("HOT", "ALL_SSD", "COLD", "NONESUCH"));
    return g.change("setStoragePolicy", List.of(path), policy,
        (c, out) -> c.fs().setStoragePolicy(c.path(path), policy));
  }

  private Step setErasureCodingPolicy() {
    String path = g.directory();
    if (g.run.isSticky(path)) {
      return mkdirs();
    }
    String policy = "RS-6-3-1024k";
    // Neither cluster has the datanodes to write with the policy.
    return g.change("setErasureCodingPolicy", List.of(path), policy + ", and back", (c, out) -> {
      if (c.isWeb()) {
        c.web().setErasureCodingPolicy(c.path(path), policy);
      } else {
        c.rpc().setErasureCodingPolicy(c.path(path), policy);
      }
      Client admin = c.session().client(Target.SUPERUSER);
      out.listing(List.of(admin.fs().listStatus(c.path(path))));
      out.put(path, "erasureCodingPolicy", admin.fs().getContentSummary(c.path(path)).getErasureCodingPolicy());
      if (c.isWeb()) {
        out.result(admin.web().getErasureCodingPolicy(c.path(path)));
        c.web().unsetErasureCodingPolicy(c.path(path));
      } else {
        out.result(admin.rpc().getErasureCodingPolicy(c.path(path)));
        c.rpc().unsetErasureCodingPolicy(c.path(path));
      }
    });
  }
}
