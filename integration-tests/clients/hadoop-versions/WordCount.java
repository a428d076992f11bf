import java.io.IOException;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.io.IntWritable;
import org.apache.hadoop.io.Text;
import org.apache.hadoop.mapreduce.Job;
import org.apache.hadoop.mapreduce.lib.input.FileInputFormat;
import org.apache.hadoop.mapreduce.lib.map.TokenCounterMapper;
import org.apache.hadoop.mapreduce.lib.output.FileOutputFormat;
import org.apache.hadoop.mapreduce.lib.reduce.IntSumReducer;

/** Counts words with a local MapReduce job: {@code WordCount URI INPUT OUTPUT TEMPORARY_DIRECTORY}. */
public final class WordCount {
  private WordCount() {}

  public static void main(String[] arguments) throws IOException, InterruptedException, ClassNotFoundException {
    Configuration configuration = new Configuration();
    configuration.set("fs.defaultFS", arguments[0]);
    configuration.set("hadoop.tmp.dir", arguments[3]);
    configuration.set("mapreduce.jobtracker.staging.root.dir", arguments[3]);
    Job job = Job.getInstance(configuration);
    job.setMapperClass(TokenCounterMapper.class);
    job.setReducerClass(IntSumReducer.class);
    job.setOutputKeyClass(Text.class);
    job.setOutputValueClass(IntWritable.class);
    FileInputFormat.addInputPath(job, new Path(arguments[1]));
    FileOutputFormat.setOutputPath(job, new Path(arguments[2]));
    System.exit(job.waitForCompletion(false) ? 0 : 1);
  }
}
