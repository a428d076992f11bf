package org.apache.hadoop.fs.ozone;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.URI;
import java.util.ArrayList;
import java.util.Collection;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.InvalidPathException;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.hdfs.protocol.HdfsFileStatus;
import org.apache.hadoop.hdfs.security.token.delegation.DelegationTokenIdentifier;
import org.apache.hadoop.ipc.RemoteException;
import org.apache.hadoop.security.AccessControlException;
import org.apache.hadoop.security.token.Token;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * {@code ofs://HOST[:PORT]/VOLUME/BUCKET/PATH}: all volumes of a cluster as one filesystem.
 *
 * <p>The filesystem gateway speaks HDFS's own protocol, with every volume below {@code /} on the port that this
 * class connects to.
 * This class adds the scheme, and the addresses and paths that are particular to Apache Ozone.
 */
public class RootedOzoneFileSystem extends DistributedFileSystem {
  /** The scheme of its addresses. */
  public static final String SCHEME = "ofs";

  /** Where the gateway serves it, unless its settings say otherwise ({@code fs.ofs_bind}). */
  public static final int DEFAULT_PORT = 8021;

  private static final Logger LOG = LoggerFactory.getLogger(RootedOzoneFileSystem.class);
  /** Below this directory, the gateway serves every volume without the mount at {@code /tmp}. */
  static final String ALL_VOLUMES = "/.reserved/volumes";
  private static final Pattern BUCKET = Pattern.compile("(" + Pattern.quote(ALL_VOLUMES) + ")?/[^./][^/]*/[^/]+");
  private static final String TMP = "/tmp";

  private URI uri;
  private Gateways gateways;

  @Override
  public void initialize(URI name, Configuration conf) throws IOException {
    if (name.getAuthority() == null) {
      throw new IOException("Incomplete address: " + name + "; ofs://HOST/VOLUME/BUCKET/PATH is needed");
    }
    Gateways gateways = new Gateways(name.getAuthority(), conf);
    // Otherwise the gateway mounts the user's own bucket there.
    if (gateways.conf.getBoolean("ozone.om.enable.ofs.shared.tmp.dir", false)) {
      gateways.mount(ALL_VOLUMES + "/tmp/tmp", TMP);
    }
    connect(URI.create(SCHEME + "://" + name.getAuthority()), gateways, conf);
  }

  /** Initializes this filesystem with the name {@code uri}. */
  final void connect(URI uri, Gateways gateways, Configuration conf) throws IOException {
    this.uri = uri;
    this.gateways = gateways;
    super.initialize(gateways.uri, gateways.conf);
    // Programs open other filesystems with this one's configuration, so it must not have the derived settings.
    setConf(conf);
  }

  /** Returns whether the URI names a single gateway on the default port. */
  final boolean hasDefaultPort() {
    return gateways.uri.getPort() == DEFAULT_PORT;
  }

  @Override
  protected URI canonicalizeUri(URI other) {
    // Neither DNS nor the default port applies to the name of a service.
    return gateways.isService() ? other : super.canonicalizeUri(other);
  }

  /** Fails with the exception that FileContext expects if {@code path} belongs to another filesystem. */
  final void checkContextPath(Path path) {
    try {
      checkPath(path);
    } catch (IllegalArgumentException error) {
      throw new InvalidPathException(path.toString(), error.getMessage());
    }
  }

  @Override
  public String getCanonicalServiceName() {
    String id = gateways.serviceId;
    return id == null ? super.getCanonicalServiceName() : ServiceTokens.service(id).toString();
  }

  @Override
  public Token<DelegationTokenIdentifier> getDelegationToken(String renewer) throws IOException {
    Token<DelegationTokenIdentifier> token = super.getDelegationToken(renewer);
    return token == null || gateways.serviceId == null ? token : ServiceTokens.export(token, gateways.serviceId);
  }

  @Override
  public URI getUri() {
    return uri;
  }

  @Override
  public String getScheme() {
    return SCHEME;
  }

  @Override
  protected int getDefaultPort() {
    return DEFAULT_PORT;
  }

  /** Returns the root of the bucket that contains {@code path}, without a scheme, or null if there is none. */
  Path bucketOf(Path path) throws IOException {
    Matcher matcher = BUCKET.matcher(makeQualified(path).toUri().getPath());
    if (!matcher.lookingAt()) {
      return null;
    }
    String bucket = matcher.group();
    return new Path(bucket.startsWith(TMP + "/") && isMounted(bucket) ? TMP : bucket);
  }

  /** Returns whether {@code /tmp/NAME} is an entry of the mounted bucket, instead of a bucket of the volume. */
  private boolean isMounted(String path) throws IOException {
    HdfsFileStatus bucket;
    try {
      bucket = getClient().getFileInfo(ALL_VOLUMES + path);
    } catch (AccessControlException denied) {
      // A bucket would be denied under both of its paths, so the check of the other path decides.
      getClient().getFileInfo(path);
      return true;
    } catch (RemoteException error) {
      if (error.getClassName().equals(InvalidPathException.class.getName())) {
        return true;
      }
      throw error;
    }
    HdfsFileStatus entry = bucket == null ? null : getClient().getFileInfo(path);
    return entry == null || entry.getFileId() != bucket.getFileId();
  }

  @Override
  public Path getTrashRoot(Path path) {
    try {
      Path bucket = path == null ? null : bucketOf(path);
      // A volume has none, nor has what is above; it cannot be moved to one either.
      return bucket == null ? super.getTrashRoot(path) : Trash.of(this, bucket);
    } catch (IOException error) {
      throw new UncheckedIOException("Cannot find the trash of " + path, error);
    }
  }

  @Override
  public Collection<FileStatus> getTrashRoots(boolean allUsers) {
    Collection<FileStatus> found = new ArrayList<>();
    try {
      for (FileStatus volume : listStatus(new Path("/"))) {
        // The real paths of these buckets also lead to the trash of the one that is mounted.
        boolean isTmp = volume.getPath().toUri().getPath().equals(TMP);
        for (FileStatus bucket : listStatus(isTmp ? new Path(ALL_VOLUMES + TMP) : volume.getPath())) {
          found.addAll(Trash.in(this, bucket.getPath(), allUsers));
        }
      }
    } catch (IOException error) {
      LOG.warn("Not all buckets could be asked for their trash", error);
    }
    return found;
  }
}
