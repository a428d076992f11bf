package o3;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.util.EnumSet;
import java.util.List;
import org.apache.hadoop.fs.FileContext;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.hdfs.protocol.OpenFilesIterator;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Tests the mount at {@code /tmp}. */
class SiteTmpTest extends Site {
  private static final Path TMP = new Path("/tmp");
  private static final Path FILE = new Path("/tmp/job_1/part.csv");
  private static final Path VOLUME = new Path("/.reserved/volumes/tmp");
  private static final String MD5_OF_ALICE = "6384e2b2184bcbf58eccf10ca7a6563c";

  private boolean hasVolume;

  @BeforeEach
  void createVolume() throws Exception {
    ozone("sh volume create tmp");
    hasVolume = true;
    ozone("sh volume setacl tmp -al world::a");
  }

  @AfterEach
  void deleteVolume() throws IOException {
    if (hasVolume) {
      FileSystem fs = connect(ofs);
      for (String bucket : names(fs, VOLUME)) {
        fs.delete(new Path(VOLUME, bucket), true);
      }
      fs.delete(VOLUME, false);
    }
  }

  private FileSystem connectAs(String user) throws Exception {
    return as(user, () -> connect(ofs));
  }

  @Test
  void eachUserHasABucket() throws Exception {
    FileSystem alice = connectAs("alice");
    assertEquals(List.of(), names(alice, TMP));
    assertEquals(0, as("alice", () -> shell("-mkdir", ofs + TMP)));
    write(alice, FILE, "a");
    write(connectAs("bob"), FILE, "bob");
    write(alice, FILE.suffix("2"), "lice");
    alice.concat(FILE, new Path[] {FILE.suffix("2")});
    assertTrue(alice.rename(FILE, TMP));
    assertEquals(new Path(ofs + "/tmp/part.csv"), alice.globStatus(new Path("/tmp/*.csv"))[0].getPath());
    assertEquals("alice", read(connect(ofs), new Path(VOLUME, MD5_OF_ALICE + "/part.csv")));
    assertEquals(3, as("bob", () -> FileContext.getFileContext(gateway, conf).getFileStatus(FILE)).getLen());
    assertEquals(new Path("/tmp/.snapshot/s1"), alice.createSnapshot(TMP, "s1"));
    alice.deleteSnapshot(TMP, "s1");
  }

  @Test
  void usersCanShareAStickyBucket() throws Exception {
    conf.setBoolean("ozone.om.enable.ofs.shared.tmp.dir", true);
    assertEquals(0, shell("-mkdir", ofs + TMP));
    assertEquals(0, shell("-chmod", "1777", ofs + TMP));
    Path file = new Path(TMP, "file");
    write(connectAs("alice"), file, "data");
    assertEquals("data", read(connectAs("bob"), file));
    assertEquals(List.of("file"), names(connect(ofs), new Path(VOLUME, "tmp")));
    assertFails("sticky", () -> connectAs("bob").delete(file, false));
    assertEquals(new Path("/tmp/.snapshot/s1"), connect(ofs).createSnapshot(TMP, "s1"));
    connect(ofs).deleteSnapshot(TMP, "s1");
    assertFalse(connect(ofs).exists(new Path("/tmpfile")));
    conf.set("fs.trash.classname", "org.apache.hadoop.fs.ozone.OzoneTrashPolicy");
    conf.set("fs.trash.interval", "60");
    assertEquals(0, as("alice", () -> shell("-rm", ofs + file)));
    assertEquals("data", read(connect(ofs), new Path(VOLUME, "tmp/.Trash/alice/Current/file")));
  }

  @ParameterizedTest
  @CsvSource({"ofs://,/tmp", "o3fs://tmp.tmp.,/"})
  void responsesHaveThePathsOfTheMount(String prefix, String root) throws Exception {
    conf.setBoolean("ozone.om.enable.ofs.shared.tmp.dir", true);
    var fs = (DistributedFileSystem) connect(prefix + gateway.getAuthority());
    Path file = new Path(root, "open");
    var out = fs.create(file);
    var open = fs.listOpenFiles(EnumSet.of(OpenFilesIterator.OpenFilesType.ALL_OPEN_FILES), root);
    assertEquals(file.toString(), open.next().getFilePath());
    assertEquals(root, fs.getEnclosingRoot(file).toUri().getPath());
    out.close();
  }

  @Test
  void neitherAnOrdinaryBucketNorAUsersBucketDisappears() throws Exception {
    write(connectAs("alice"), FILE, "mounted");
    write(connect(ofs), new Path(VOLUME, "hive/file"), "ordinary");
    connect(ofs).setPermission(new Path("/tmp/hive"), new FsPermission((short) 0777));
    assertEquals("mounted", read(connectAs("alice"), FILE));
    assertEquals("ordinary", read(connectAs("bob"), new Path("/tmp/hive/file")));
    assertEquals("/tmp/hive/.Trash/bob",
        as("bob", () -> connect(ofs).getTrashRoot(new Path("/tmp/hive/file"))).toUri().getPath());
  }

  @ParameterizedTest
  @CsvSource({"ozone.OzoneTrashPolicy,job_1", "TrashPolicyDefault,tmp"})
  void theMountHasATrash(String policy, String entry) throws Exception {
    conf.set("fs.trash.classname", "org.apache.hadoop.fs." + policy);
    conf.set("fs.trash.interval", "60");
    FileSystem fs = connectAs("carol");
    write(fs, FILE, "data");
    assertEquals(0, as("carol", () -> shell("-rm", ofs + FILE)));
    assertEquals(List.of(entry), names(fs, new Path("/tmp/.Trash/carol/Current")));
    assertEquals(0, as("carol", () -> shell("-expunge", "-immediate", "-fs", ofs)));
    assertEquals(List.of(), names(fs, new Path("/tmp/.Trash/carol")));
  }
}
