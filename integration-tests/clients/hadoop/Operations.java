import java.io.IOException;
import java.io.OutputStream;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Random;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;

/**
 * What single operations cost on any of Hadoop's filesystems: {@code Operations URI SECONDS PID...}. Repeats each for so many
 * seconds, and prints a table of its rate and of the CPU that the servers (those processes) and this client took for it. The whole
 * is done twice, since a JVM is slow at first. URI is a directory that is made and removed.
 */
public final class Operations {
  /** A step is {@code perStep} of {@code name}; its CPU seconds times {@code secondsToCost} are in the unit {@code cost}. */
  private record Unit(String name, double perStep, double secondsToCost, String cost) {}

  private static final int MIB = 1 << 20, LARGE = 64 * MIB, PART = 64 << 10, SMALL = 10 << 10;
  /** LIMIT: large files of a round, so that a fast disk is not filled. */
  private static final int LARGE_FILES_MAX = 24;
  private static final int ENDLESS = Integer.MAX_VALUE;
  private static final Unit CALLS = new Unit("calls", 1, 1e6, "us each");
  private static final Unit BYTES = new Unit("MiB", LARGE / MIB, (1 << 30) / LARGE, "s per GiB");
  private static final byte[] CONTENT = new byte[MIB];

  private static FileSystem fs;
  private static Duration time;
  private static List<ProcessHandle> servers;

  public static void main(String[] arguments) throws Exception {
    Path root = new Path(arguments[0]);
    time = Duration.ofSeconds(Long.parseLong(arguments[1]));
    servers = Arrays.stream(arguments).skip(2).map(pid -> ProcessHandle.of(Long.parseLong(pid)).orElseThrow()).toList();
    fs = root.getFileSystem(new Configuration());
    if (fs.exists(root)) {
      throw new IOException(root + " exists already; name a directory that may be made and removed");
    }
    new Random(1).nextBytes(CONTENT);
    for (String round : List.of("cold", "warm")) {
      System.out.printf("%n| %s | a second | servers' CPU | client's CPU |%n| --- | --- | --- | --- |%n", round);
      large(root);
      small(root);
      Steps.check(fs.delete(root, true), "delete");
    }
  }

  private static void large(Path root) throws Exception {
    int files = measure("write 64 MiB", BYTES, 2, LARGE_FILES_MAX, n -> write(new Path(root, "large" + n), LARGE));
    measure("read 64 MiB", BYTES, 2, ENDLESS, n -> read(new Path(root, "large" + n % files), LARGE));
    measure("open, and read 64 KiB of it", CALLS, 8, ENDLESS, n -> {
      try (FSDataInputStream in = fs.open(new Path(root, "large" + n % files))) {
        in.readFully((long) scattered(n, LARGE / PART) * PART, new byte[PART]);
      }
    });
  }

  private static void small(Path root) throws Exception {
    int files = measure("create 10 KiB", CALLS, 8, ENDLESS, n -> write(new Path(root, "small" + n), SMALL));
    measure("open and read 10 KiB", CALLS, 8, ENDLESS, n -> read(new Path(root, "small" + scattered(n, files)), SMALL));
    measure("stat", CALLS, 8, ENDLESS, n -> fs.getFileStatus(new Path(root, "small" + scattered(n, files))));
    int renamed = measure("rename", CALLS, 8, files, n -> Steps.check(fs.rename(new Path(root, "small" + n), new Path(root, "moved" + n)), "rename"));
    measure("delete", CALLS, 8, renamed, n -> Steps.check(fs.delete(new Path(root, "moved" + n), false), "delete"));
  }

  private static int scattered(int number, int count) {
    return (int) (number * 7919L % count);
  }

  private static void write(Path path, int length) throws IOException {
    try (OutputStream out = fs.create(path)) {
      for (int left = length; left > 0; left -= MIB) {
        out.write(CONTENT, 0, Math.min(left, MIB));
      }
    }
  }

  private static void read(Path path, int length) throws IOException {
    byte[] buffer = new byte[Math.min(length, 128 << 10)];
    try (FSDataInputStream in = fs.open(path)) {
      for (int count; (count = in.read(buffer)) >= 0; ) {
        length -= count;
      }
    }
    Steps.check(length == 0, "read");
  }

  /** Makes the steps from 0 on, {@code most} at most, until the time is over; gives how many they were. */
  private static int measure(String what, Unit unit, int threads, int most, Steps.Step step) throws Exception {
    List<ProcessHandle> client = List.of(ProcessHandle.current());
    double serversBefore = cpuSeconds(servers), clientBefore = cpuSeconds(client);
    long began = System.nanoTime();
    int steps = Steps.run(threads, most, () -> System.nanoTime() - began < time.toNanos(), step);
    double rate = steps * unit.perStep / ((System.nanoTime() - began) / 1e9), scale = unit.secondsToCost / steps;
    System.out.printf("| %s | %.0f %s | %.2f %s | %.2f |%n", what, rate, unit.name,
        (cpuSeconds(servers) - serversBefore) * scale, unit.cost, (cpuSeconds(client) - clientBefore) * scale);
    return steps;
  }

  private static double cpuSeconds(List<ProcessHandle> processes) {
    return processes.stream().mapToLong(process -> process.info().totalCpuDuration().orElseThrow().toNanos()).sum() / 1e9;
  }
}
