package org.apache.hadoop.fs.ozone;

import java.io.FileNotFoundException;
import java.io.IOException;
import java.util.Arrays;
import java.util.List;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileAlreadyExistsException;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Options;
import org.apache.hadoop.fs.ParentNotDirectoryException;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.TrashPolicyDefault;
import org.apache.hadoop.fs.permission.FsPermission;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The trash policy that sites with Apache Ozone name in {@code fs.trash.classname}.
 *
 * <p>An entry keeps its path within the bucket, so {@code ofs://}, {@code o3fs://} and {@code ozone} all move it to
 * {@code .Trash/USER/Current/PATH}. Other filesystems get Hadoop's default policy.
 */
public class OzoneTrashPolicy extends TrashPolicyDefault {
  private static final Logger LOG = LoggerFactory.getLogger(OzoneTrashPolicy.class);
  private static final FsPermission PRIVATE = new FsPermission((short) 0700);
  private static final int STICKY = 01000;
  /** LIMIT: a move is repeated if a checkpoint or another delete interferes with it. */
  private static final int ATTEMPTS_MAX = 3;

  @Override
  public void initialize(Configuration conf, FileSystem fs) {
    Configuration own = OzoneSite.addTo(conf);
    String interval = own.getTrimmed("ozone.fs.trash.interval", "");
    if (!interval.isEmpty()) {
      own.set("fs.trash.interval", interval);
    }
    super.initialize(own, fs);
  }

  @Override
  @Deprecated
  public void initialize(Configuration conf, FileSystem fs, Path home) {
    initialize(conf, fs);
  }

  @Override
  public boolean moveToTrash(Path path) throws IOException {
    if (!isEnabled() || !(fs instanceof RootedOzoneFileSystem)) {
      return super.moveToTrash(path);
    }
    RootedOzoneFileSystem ozone = (RootedOzoneFileSystem) fs;
    Path source = new Path(fs.getFileStatus(path).getPath().toUri().getPath());
    Path bucket = ozone.bucketOf(source);
    if (bucket == null || bucket.equals(source)) {
      throw new IOException("Cannot move " + path + " to the trash: only the contents of a bucket can be moved there");
    }
    String[] all = source.toString().substring(1).split("/");
    List<String> names = Arrays.asList(all).subList(bucket.depth(), all.length);
    Path home = Trash.of(fs, bucket);
    if (names.get(0).equals(FileSystem.TRASH_PREFIX) && (names.size() == 1 || names.get(1).equals(home.getName()))) {
      return false;
    }
    if (!fs.exists(home.getParent())) {
      // Like the OM, let all writers of the bucket use the trash. The umask must not apply.
      FsPermission mode = new FsPermission((short) (fs.getFileStatus(bucket).getPermission().toShort() | STICKY));
      ozone.getClient().primitiveMkdir(home.getParent().toUri().getPath(), mode, false);
    }
    for (int attempt = 1; ; attempt++) {
      try {
        Path target = unusedPath(new Path(home, "Current"), names);
        fs.mkdirs(target.getParent(), PRIVATE);
        ozone.rename(source, target, Options.Rename.TO_TRASH);
        LOG.info("Moved: '{}' to trash at: {}", path, target);
        return true;
      } catch (FileNotFoundException | FileAlreadyExistsException | ParentNotDirectoryException conflict) {
        if (attempt == ATTEMPTS_MAX) {
          throw new IOException("Failed to move " + path + " to the trash " + home, conflict);
        }
      }
    }
  }

  /** Joins the names, and appends the time to the first one that conflicts with an entry in the trash. */
  private Path unusedPath(Path directory, List<String> names) throws IOException {
    Path path = directory;
    boolean exists = true;
    for (int index = 0; index < names.size(); index++) {
      path = new Path(path, names.get(index));
      try {
        if (exists && (fs.getFileStatus(path).isFile() || index == names.size() - 1)) {
          path = path.suffix(String.valueOf(System.currentTimeMillis()));
          exists = false;
        }
      } catch (FileNotFoundException unused) {
        exists = false;
      }
    }
    return path;
  }
}
