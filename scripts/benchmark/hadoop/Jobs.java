import java.io.IOException;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.examples.terasort.TeraGen;
import org.apache.hadoop.examples.terasort.TeraSort;
import org.apache.hadoop.examples.terasort.TeraValidate;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.TestDFSIO;
import org.apache.hadoop.util.Tool;
import org.apache.hadoop.util.ToolRunner;

/** Runs Hadoop's own benchmark jobs with the local job runner. */
final class Jobs {
  static final int TASKS = 2;
  private static final int DFSIO_FILES = 4;
  private static final int ROW_BYTES = 100;

  private Jobs() {}

  /** Runs a job on {@code bytes} of data below {@code root}. Returns TeraValidate's checksum, or an empty string. */
  static String run(Configuration conf, String job, Path root, long bytes) throws Exception {
    conf.set("test.build.data", root + "/dfsio");
    conf.setInt("mapreduce.job.maps", TASKS);
    conf.setInt("mapreduce.job.reduces", TASKS);
    conf.setInt("mapreduce.terasort.output.replication", 3); // The default is one replica.
    switch (job) {
      case "dfsio-write" -> dfsio(conf, "-write", bytes);
      case "dfsio-read" -> dfsio(conf, "-read", bytes);
      case "teragen" -> runTool(conf, new TeraGen(), Long.toString(bytes / ROW_BYTES), root + "/unsorted");
      case "terasort" -> runTool(conf, new TeraSort(), root + "/unsorted", root + "/sorted");
      default -> {
        return validate(conf, root);
      }
    }
    return "";
  }

  private static void dfsio(Configuration conf, String mode, long bytes) throws Exception {
    runTool(conf, new TestDFSIO(), mode, "-nrFiles", "" + DFSIO_FILES, "-size", bytes / DFSIO_FILES + "B");
  }

  /** TeraValidate succeeds even if rows are out of order, and lists them in its report. */
  private static String validate(Configuration conf, Path root) throws Exception {
    runTool(conf, new TeraValidate(), root + "/sorted", root + "/report");
    try (InputStream in = FileSystem.get(conf).open(new Path(root, "report/part-r-00000"))) {
      String report = new String(in.readAllBytes(), StandardCharsets.UTF_8).strip();
      if (!report.matches("checksum\\s+\\p{XDigit}+")) {
        throw new IOException("TeraValidate rejects the sorted rows: " + report.replace('\n', ' '));
      }
      return report.split("\\s+")[1];
    }
  }

  private static void runTool(Configuration conf, Tool tool, String... arguments) throws Exception {
    int status = ToolRunner.run(conf, tool, arguments);
    if (status != 0) {
      throw new IOException(tool.getClass().getSimpleName() + " exited with " + status);
    }
  }
}
