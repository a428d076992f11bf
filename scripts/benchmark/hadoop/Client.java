import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.hdfs.DistributedFileSystem;

/**
 * The benchmark's Hadoop client. One JVM serves a whole run, so that its code is compiled equally well for all systems.
 *
 * <p>Each line of the input is {@code URI COMMAND ARGUMENT...}. The response is one line: {@code ok} and the command's
 * results, or {@code error} and a message.
 */
public final class Client {
  private Client() {}

  public static void main(String[] arguments) throws Exception {
    PrintStream responses = System.out;
    System.setOut(System.err); // Hadoop's jobs print their progress.
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    Configuration defaults = defaults();
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      try {
        responses.println("ok " + execute(defaults, line.split(" ")));
      } catch (Exception error) {
        error.printStackTrace();
        responses.println("error " + error.toString().lines().findFirst().orElseThrow());
      }
      responses.flush();
    }
    System.exit(0);
  }

  private static Configuration defaults() {
    Configuration conf = new Configuration();
    String scratch = System.getProperty("java.io.tmpdir");
    conf.set("hadoop.tmp.dir", scratch);
    conf.set("mapreduce.jobtracker.staging.root.dir", scratch + "/staging");
    conf.setInt("dfs.replication", 3);
    conf.setInt("mapreduce.local.map.tasks.maximum", Jobs.TASKS);
    conf.setInt("mapreduce.local.reduce.tasks.maximum", Jobs.TASKS);
    conf.setInt("mapreduce.task.io.sort.mb", Math.min(100, 400 / Jobs.TASKS)); // The tasks share one heap.
    // On a cluster each task has its own HDFS client, whose name may decide where its blocks go.
    conf.setBoolean("fs.hdfs.impl.disable.cache", Jobs.IS_DISTRIBUTED);
    // The default intervals would round the time of a job up to whole seconds.
    conf.setInt("mapreduce.client.progressmonitor.pollinterval", 20);
    conf.setInt("mapreduce.client.completion.pollinterval", 20);
    return conf;
  }

  private static String execute(Configuration defaults, String[] words) throws Exception {
    Configuration conf = new Configuration(defaults);
    FileSystem.setDefaultUri(conf, words[0]);
    FileSystem fs = FileSystem.get(URI.create(words[0]), conf);
    Path path = fs.makeQualified(new Path(words[2]));
    return switch (words[1]) {
      case "remove" -> {
        fs.delete(path, true);
        FileSystem.closeAll(); // The cluster may stop now, so drop its connections and leases.
        yield "";
      }
      case "write" -> "" + LargeFiles.write(fs, path, Long.parseLong(words[3]));
      case "scan" -> "" + LargeFiles.scan(fs, path);
      case "write-table" -> "" + LargeFiles.writeTable(conf, path, Long.parseLong(words[3]));
      case "read-columns" -> "" + LargeFiles.readColumns(conf, path);
      case "datanodes" -> "" + ((DistributedFileSystem) fs).getDataNodeStats().length;
      case "dfsio-write", "dfsio-read", "teragen", "terasort", "teravalidate" ->
          Jobs.run(conf, words[1], path, Long.parseLong(words[3]));
      default -> new FileOperations(fs, path, Integer.parseInt(words[3]))
          .run(words[1], Integer.parseInt(words[4]), Integer.parseInt(words[5]), Double.parseDouble(words[6]));
    };
  }
}
