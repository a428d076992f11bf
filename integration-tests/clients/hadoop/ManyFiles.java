import java.io.IOException;
import java.io.OutputStream;
import java.util.BitSet;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.ContentSummary;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FileStatus;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.RemoteIterator;

/**
 * Many small files: {@code ManyFiles URI FILES DIRECTORIES THREADS}. They are created in one directory, listed and counted; renamed
 * one by one into so many directories, listed and counted again; some are read; and all are deleted. Prints the time of each step,
 * and fails at the first answer that is wrong.
 */
public final class ManyFiles {
  private static final int LENGTH = 100;
  private static FileSystem fs;
  private static int files;
  private static int threads;

  public static void main(String[] arguments) throws Exception {
    Path root = new Path(arguments[0]), one = new Path(root, "one"), spread = new Path(root, "spread"), moved = new Path(root, "moved");
    files = Integer.parseInt(arguments[1]);
    int directories = Integer.parseInt(arguments[2]);
    threads = Integer.parseInt(arguments[3]);
    fs = root.getFileSystem(new Configuration());
    time("created in one directory", files, n -> {
      try (OutputStream out = fs.create(new Path(one, "" + n), false)) {
        out.write(content(n).getBytes());
      }
    });
    survey(one, 0);
    time("directories made", directories, n -> Steps.check(fs.mkdirs(new Path(spread, "" + n)), "mkdirs"));
    time("renamed into them", files, n -> Steps.check(fs.rename(new Path(one, "" + n), new Path(spread, n % directories + "/" + n)), "rename"));
    time("all renamed at once", 1, n -> Steps.check(fs.rename(spread, moved), "rename"));
    survey(moved, directories);
    time("read", files / 101, n -> {
      try (FSDataInputStream in = fs.open(new Path(moved, 101 * n % directories + "/" + 101 * n))) {
        Steps.check(new String(in.readAllBytes()).equals(content(101 * n)), "the content");
      }
    });
    time("deleted one by one", files / 10, n -> Steps.check(fs.delete(new Path(moved, n % directories + "/" + n), false), "delete"));
    time("all deleted at once", 1, n -> Steps.check(fs.delete(one, false) && fs.delete(moved, true), "delete"));
    Steps.check(fs.listStatus(root).length == 0 && fs.getContentSummary(root).getFileCount() == 0, "what is left");
  }

  private static String content(int number) {
    return (number + " ").repeat(LENGTH).substring(0, LENGTH);
  }

  private static void survey(Path directory, int below) throws Exception {
    BitSet seen = new BitSet();
    time("all listed", 1, n -> list(directory, seen));
    Steps.check(seen.cardinality() == files, "the number of files listed");
    time("all counted", 1, n -> {
      ContentSummary sum = fs.getContentSummary(directory);
      Steps.check(sum.getFileCount() == files && sum.getDirectoryCount() == below + 1 && sum.getLength() == (long) files * LENGTH, "the count");
    });
  }

  private static void list(Path directory, BitSet seen) throws IOException {
    for (RemoteIterator<FileStatus> entries = fs.listStatusIterator(directory); entries.hasNext(); ) {
      FileStatus entry = entries.next();
      int number = Integer.parseInt(entry.getPath().getName());
      if (entry.isDirectory()) {
        list(entry.getPath(), seen);
      } else {
        Steps.check(!seen.get(number) && entry.getLen() == LENGTH, "an entry");
        seen.set(number);
      }
    }
  }

  private static void time(String what, int count, Steps.Step step) throws Exception {
    long began = System.nanoTime();
    Steps.run(threads, count, () -> true, step);
    System.out.printf("%s%s: %.2f s%n", count > 1 ? count + " " : "", what, (System.nanoTime() - began) / 1e9);
  }
}
