package o3;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.IOException;
import java.util.List;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.Trash;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.security.UserGroupInformation;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Tests Apache Ozone's trash policy. */
class SiteTrashTest extends Site {
  private FileSystem fs;
  private Path current;

  @BeforeEach
  void enableTrash() throws IOException {
    conf.set("fs.trash.classname", "org.apache.hadoop.fs.ozone.OzoneTrashPolicy");
    conf.set("fs.trash.interval", "60");
    fs = connect(ofs);
    fs.mkdirs(path("files"));
    current = path("files/.Trash/" + UserGroupInformation.getCurrentUser().getShortUserName() + "/Current");
  }

  private void remove(Path file, String text) throws Exception {
    write(file.getFileSystem(conf), file, text);
    assertEquals(0, shell("-rm", file));
  }

  @ParameterizedTest
  @ValueSource(strings = {"fs.ozone.OzoneTrashPolicy", "ozone.om.TrashPolicyOzone"})
  void anEntryKeepsItsPathWithinTheBucket(String policy) throws Exception {
    conf.set("fs.trash.classname", "org.apache.hadoop." + policy);
    ozone("sh bucket link /" + volume + "/files /" + volume + "/link");
    remove(path("files/d/a"), "");
    remove(path("link/d/b"), "");
    remove(new Path("o3fs://files." + volume + "." + gateway.getAuthority() + "/d/c"), "");
    for (String name : List.of("files", "link", "")) {
      assertFails("only the contents", () -> Trash.moveToAppropriateTrash(fs, path(name), conf));
    }
    assertEquals(List.of("a", "b", "c"), names(fs, new Path(current, "d")));
    assertEquals(0, shell("-rm", "-r", new Path(current, "d")));
    assertEquals(List.of(), names(fs, current));
  }

  @Test
  void conflictingNamesAreAllKept() throws Exception {
    remove(path("files/a"), "1");
    remove(path("files/a"), "2");
    remove(path("files/a/b/c"), "3");
    List<String> names = names(fs, current);
    assertEquals("1", read(fs, new Path(current, "a")));
    assertEquals("2", read(fs, new Path(current, names.get(1))));
    assertEquals("3", read(fs, new Path(current, names.get(2) + "/b/c")));
  }

  @Test
  void ozonesIntervalTakesPrecedence() throws Exception {
    conf.set("fs.trash.interval", "0");
    remove(path("files/lost"), "");
    conf.set("ozone.fs.trash.interval", "60");
    remove(path("files/kept"), "");
    assertEquals(List.of("kept"), names(fs, current));
  }

  @Test
  void eachWriterOfABucketHasAPrivateTrash() throws Exception {
    fs.setPermission(path("files"), new FsPermission((short) 0777));
    for (String user : List.of("alice", "bob")) {
      as(user, () -> {
        remove(path("files/a"), user);
        return null;
      });
      assertEquals(user, read(fs, path("files/.Trash/" + user + "/Current/a")));
    }
    assertFails("Permission denied", () -> as("alice", () -> names(connect(ofs), path("files/.Trash/bob"))));
  }

  @Test
  void otherFilesystemsKeepHadoopsPolicy() throws Exception {
    Path file = new Path(System.getenv("OZONE_HDFS_URI") + "/" + volume + "/a/b");
    remove(file, "data");
    FileSystem hdfs = file.getFileSystem(conf);
    assertEquals("data", read(hdfs, new Path(".Trash/Current/" + volume + "/a/b")));
  }
}
