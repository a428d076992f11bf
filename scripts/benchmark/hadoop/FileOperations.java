import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.Random;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.LongStream;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;

/** Repeats one operation of Hadoop's {@code FileSystem} on numbered files, and checks each result. */
final class FileOperations {
  private static final int FILES_PER_DIRECTORY = 100;
  private static final byte[] CONTENT = new byte[4096];

  static {
    new Random(1).nextBytes(CONTENT);
  }

  private final FileSystem fs;
  private final Path root;
  private final int files;

  /** The files that reads choose from have the numbers below {@code files}. */
  FileOperations(FileSystem fs, Path root, int files) {
    this.fs = fs;
    this.root = root;
    this.files = files;
  }

  /**
   * Runs the operation {@code count} times, or until {@code seconds} have passed. Returns the number of operations, the
   * elapsed seconds, and the median and 99th percentile of the latency in milliseconds.
   */
  String run(String operation, int threads, int count, double seconds) throws Exception {
    AtomicInteger next = new AtomicInteger();
    long start = System.nanoTime();
    long deadline = start + (long) (seconds * 1e9);
    Callable<long[]> worker = () -> work(operation, next, count, deadline);
    ExecutorService pool = Executors.newFixedThreadPool(threads);
    List<long[]> results = new ArrayList<>();
    try {
      for (Future<long[]> future : pool.invokeAll(Collections.nCopies(threads, worker))) {
        results.add(future.get());
      }
    } catch (ExecutionException error) {
      throw new IOException(operation + ": " + error.getCause(), error);
    } finally {
      pool.shutdown();
    }
    double elapsed = (System.nanoTime() - start) / 1e9;
    long[] latencies = results.stream().flatMapToLong(Arrays::stream).sorted().toArray();
    return latencies.length + " " + elapsed + " " + percentileMs(latencies, 50) + " " + percentileMs(latencies, 99);
  }

  private static double percentileMs(long[] sorted, int percent) {
    return sorted[(int) Math.ceil(sorted.length * (percent / 100.0)) - 1] / 1e6;
  }

  private long[] work(String operation, AtomicInteger next, int count, long deadline) throws IOException {
    LongStream.Builder latencies = LongStream.builder();
    boolean appends = operation.equals("hflush") || operation.equals("hsync");
    try (FSDataOutputStream log = appends ? fs.create(new Path(root, "log" + Thread.currentThread().getId())) : null) {
      for (int n = next.getAndIncrement(); n < count; n = next.getAndIncrement()) {
        long start = System.nanoTime();
        step(operation, n, log);
        long end = System.nanoTime();
        latencies.add(end - start);
        if (end > deadline) {
          break;
        }
      }
    }
    return latencies.build().toArray();
  }

  private void step(String operation, int n, FSDataOutputStream log) throws IOException {
    switch (operation) {
      case "create" -> {
        try (OutputStream out = fs.create(file(n))) {
          out.write(CONTENT);
        }
      }
      case "touch" -> fs.create(file(n)).close();
      case "stat" -> check(fs.getFileStatus(existingFile(n)).getLen() == CONTENT.length, "a file has the wrong length");
      case "open" -> {
        try (InputStream in = fs.open(existingFile(n))) {
          check(Arrays.equals(in.readAllBytes(), CONTENT), "a file has the wrong content");
        }
      }
      case "list" -> {
        Path directory = file(n % (files / FILES_PER_DIRECTORY) * FILES_PER_DIRECTORY).getParent();
        check(fs.listStatus(directory).length == FILES_PER_DIRECTORY, "a listing has the wrong length");
      }
      case "hflush" -> {
        log.write(CONTENT);
        log.hflush();
      }
      case "hsync" -> {
        log.write(CONTENT);
        log.hsync();
      }
      case "delete" -> check(fs.delete(file(n), false), "a file to delete does not exist");
      default -> throw new IOException("unknown operation");
    }
  }

  private Path file(int n) {
    return new Path(root, n / FILES_PER_DIRECTORY + "/file" + n);
  }

  /** Steps through the files with a prime stride, so that consecutive requests are far apart. */
  private Path existingFile(int n) {
    return file((int) (n * 7919L % files));
  }

  private static void check(boolean condition, String problem) throws IOException {
    if (!condition) {
      throw new IOException(problem);
    }
  }
}
