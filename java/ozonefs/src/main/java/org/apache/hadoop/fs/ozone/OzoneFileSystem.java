package org.apache.hadoop.fs.ozone;

import java.io.IOException;
import java.net.URI;
import java.util.Collection;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.PathIsNotEmptyDirectoryException;

/** {@code o3fs://BUCKET.VOLUME.HOST[:PORT]/PATH}: one bucket as a filesystem. */
public class OzoneFileSystem extends RootedOzoneFileSystem {
  /** The scheme of its addresses. */
  public static final String SCHEME = "o3fs";

  private static final Path ROOT = new Path("/");

  @Override
  public void initialize(URI name, Configuration conf) throws IOException {
    String authority = name.getAuthority();
    String[] parts = authority == null ? new String[0] : authority.split("\\.", 3);
    if (parts.length < 2 || parts[0].isEmpty() || parts[1].isEmpty()) {
      throw new IOException("Incomplete address: " + name + "; o3fs://BUCKET.VOLUME.HOST/PATH is needed");
    }
    Gateways gateways = new Gateways(parts.length == 3 ? parts[2] : Gateways.defaultAuthority(name, conf), conf);
    // The gateway would take `/tmp` for the mount of the user's own bucket.
    String volumes = parts[1].equals("tmp") ? ALL_VOLUMES : "";
    gateways.mount(volumes + "/" + parts[1] + "/" + parts[0], "");
    connect(URI.create(SCHEME + "://" + authority), gateways, conf);
  }

  @Override
  public String getScheme() {
    return SCHEME;
  }

  /** As it is: Java sees no host in {@code bucket.volume.10.0.0.1}, so that there is nothing to look up. */
  @Override
  protected URI canonicalizeUri(URI uri) {
    return uri;
  }

  /** A root stays, as in HDFS: here it would be the bucket that goes. */
  @Override
  public boolean delete(Path path, boolean recursive) throws IOException {
    if (!makeQualified(path).isRoot()) {
      return super.delete(path, recursive);
    }
    if (!recursive && listStatusIterator(path).hasNext()) {
      throw new PathIsNotEmptyDirectoryException(path.toString());
    }
    return false;
  }

  @Override
  Path bucketOf(Path path) {
    return ROOT;
  }

  @Override
  public Path getTrashRoot(Path path) {
    return Trash.of(this, ROOT);
  }

  @Override
  public Collection<FileStatus> getTrashRoots(boolean allUsers) {
    return Trash.in(this, ROOT, allUsers);
  }
}
