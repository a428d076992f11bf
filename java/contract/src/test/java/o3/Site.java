package o3;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.io.IOException;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.security.PrivilegedExceptionAction;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.UUID;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.FsShell;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.util.StringUtils;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.function.Executable;

/**
 * The base of the tests of Apache Ozone's settings and paths. They create volumes and use the volume {@code tmp}, so
 * they run only if {@code OZONE_TEST_SITE} names the {@code ozone} program
 * and the variables of a scratch cluster are set.
 */
abstract class Site {
  private static final String PROGRAM = System.getenv("OZONE_TEST_SITE");

  final URI gateway = URI.create(System.getProperty("uri"));
  final String ofs = "ofs://" + gateway.getAuthority();
  final String volume = "site-" + UUID.randomUUID();
  final Configuration conf = new Configuration();

  @BeforeAll
  static void requireScratchCluster() {
    assumeTrue(PROGRAM != null);
  }

  @AfterEach
  void closeFilesystems() throws IOException {
    FileSystem.closeAll();
  }

  /** Returns a path in the test's own volume. */
  Path path(String rest) {
    return new Path(ofs + "/" + volume + "/" + rest);
  }

  FileSystem connect(String uri) throws IOException {
    return FileSystem.newInstance(URI.create(uri), conf);
  }

  /** Runs Hadoop's shell, and returns its exit code. */
  int shell(Object... words) throws Exception {
    return new FsShell(conf).run(Arrays.stream(words).map(Object::toString).toArray(String[]::new));
  }

  static <T> T as(String user, PrivilegedExceptionAction<T> action) throws Exception {
    return UserGroupInformation.createRemoteUser(user).doAs(action);
  }

  /** Runs an {@code ozone} command, which must succeed, and returns its output. */
  static String ozone(String line) throws Exception {
    List<String> command = new ArrayList<>(List.of(line.split(" ")));
    command.add(0, PROGRAM);
    Process process = new ProcessBuilder(command).redirectErrorStream(true).start();
    String output = new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
    assertEquals(0, process.waitFor(), output);
    return output;
  }

  static void write(FileSystem fs, Path file, String text) throws IOException {
    try (var out = fs.create(file)) {
      out.writeBytes(text);
    }
  }

  static String read(FileSystem fs, Path file) throws IOException {
    try (var in = fs.open(file)) {
      return new String(in.readAllBytes(), StandardCharsets.UTF_8);
    }
  }

  static List<String> names(FileSystem fs, Path directory) throws IOException {
    return Arrays.stream(fs.listStatus(directory)).map(entry -> entry.getPath().getName()).toList();
  }

  static void assertFails(String cause, Executable attempt) {
    String error = StringUtils.stringifyException(assertThrows(IOException.class, attempt));
    assertTrue(error.contains(cause), error);
  }
}
