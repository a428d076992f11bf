import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;

/**
 * Writes and reads encrypted files with Hadoop's client: {@code Encrypted HDFS_URI OFS_URI}.
 *
 * <p>A file {@code WRITER-LENGTH} has the first LENGTH bytes of a text that all clients of the test can generate.
 */
public final class Encrypted {
  private static final Map<String, Integer> LENGTHS = Map.of("sse-s3", 600, "sse-kms", 200_000);
  private static final int WRITERS = 9;
  private static final int RECORDS = 20;

  private Encrypted() {
  }

  public static void main(String[] uris) throws IOException {
    Configuration conf = new Configuration();
    // The larger files then have several HDFS blocks, whose ends do not align with frames.
    conf.setLong("dfs.blocksize", 80 << 10);
    Path[] volumes = {new Path(uris[0] + "/.reserved/volumes/s3v"), new Path(uris[1] + "/s3v")};
    for (Path volume : volumes) {
      FileSystem fs = volume.getFileSystem(conf);
      for (Map.Entry<String, Integer> bucket : LENGTHS.entrySet()) {
        String name = volume.toUri().getScheme() + "-" + bucket.getValue();
        write(fs, new Path(volume, bucket.getKey() + "/" + name), content(bucket.getValue()));
      }
    }
    for (Path volume : volumes) {
      FileSystem fs = volume.getFileSystem(conf);
      for (Map.Entry<String, Integer> bucket : LENGTHS.entrySet()) {
        FileStatus[] files = fs.listStatus(new Path(volume, bucket.getKey()));
        check(files.length == WRITERS, "number of files", volume);
        for (FileStatus file : files) {
          check(file.getLen() == bucket.getValue(), "length", file.getPath());
          read(fs, file.getPath(), content(bucket.getValue()));
        }
      }
      Path first = new Path(volume, "sse-s3/s3-600");
      Path second = new Path(volume, "sse-s3/hdfs-600");
      check(fs.getFileChecksum(first).equals(fs.getFileChecksum(second)), "checksum", second);
      checkCustomerKey(fs, new Path(volume, "encryption/hidden-customer/small"));
    }
  }

  private static byte[] content(int length) {
    StringBuilder text = new StringBuilder();
    for (int line = 0; text.length() < length; line++) {
      text.append("confidential ").append(Integer.toString(1_000_000 + line).substring(1)).append('\n');
    }
    return Arrays.copyOf(text.toString().getBytes(StandardCharsets.US_ASCII), length);
  }

  /** Writes half of the data like a write-ahead log that is read while it is open, and appends the other half. */
  private static void write(FileSystem fs, Path path, byte[] data) throws IOException {
    int half = data.length / 2;
    int record = half / RECORDS;
    try (FSDataOutputStream out = fs.create(path)) {
      for (int index = 0; index < RECORDS; index++) {
        out.write(data, index * record, record);
        if (index % 2 == 0) {
          out.hflush();
        } else {
          out.hsync();
        }
        if (index % 5 == 0) {
          read(fs, path, Arrays.copyOf(data, (index + 1) * record));
        }
      }
    }
    try (FSDataOutputStream out = fs.append(path)) {
      out.write(data, half, half);
    }
  }

  private static void read(FileSystem fs, Path path, byte[] expected) throws IOException {
    try (FSDataInputStream in = fs.open(path)) {
      int start = expected.length / 3;
      byte[] middle = new byte[start];
      in.readFully(start, middle);
      check(Arrays.equals(middle, Arrays.copyOfRange(expected, start, 2 * start)), "range", path);
      check(Arrays.equals(in.readAllBytes(), expected), "contents", path);
    }
  }

  private static void checkCustomerKey(FileSystem fs, Path path) {
    String outcome;
    try (FSDataInputStream in = fs.open(path)) {
      outcome = "read " + in.read();
    } catch (IOException | UnsupportedOperationException failure) {
      outcome = failure.toString();
    }
    check(outcome.contains("SSE-C"), "outcome (" + outcome + ")", path);
  }

  private static void check(boolean isCorrect, String subject, Path path) {
    if (!isCorrect) {
      throw new AssertionError("wrong " + subject + " of " + path);
    }
  }
}
