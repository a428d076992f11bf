package o3.differential;

import java.io.IOException;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;
import org.apache.hadoop.hdfs.DFSOutputStream;

/** Runs one sequence of steps on both filesystems, in a new directory, and compares them after each step. */
final class Run implements AutoCloseable {
  /** The number of steps between two comparisons of contents, ACLs, extended attributes and snapshots. */
  private static final int DEEP_INTERVAL = 25;

  final Reference reference;
  final List<Step> steps = new ArrayList<>();
  private final Session hdfs;
  private final Session o3;
  private final Map<KnownDifference, Integer> counts;
  /** Differing values that were accepted or reported. They stay in the tree until their entry changes. */
  private final Set<List<String>> handled = new HashSet<>();
  /** The reference's tree after the last step. */
  private Observation tree;

  /** @param counts counts how often each known difference occurs */
  Run(Reference reference, Target hdfs, Target o3, Map<KnownDifference, Integer> counts)
      throws IOException, InterruptedException {
    String root = o3.uri.getPath().replaceAll("/$", "") + "/differential-" + UUID.randomUUID() + "/root";
    this.reference = reference;
    this.counts = counts;
    this.hdfs = new Session(hdfs, root);
    this.o3 = new Session(o3, root);
    // This labels the root directory's time and id.
    tree = Observation.tree(this.hdfs.client(Target.SUPERUSER), false);
    Observation.tree(this.o3.client(Target.SUPERUSER), false);
  }

  /** Runs a step, and returns the differences that are not known. {@code isLast} forces a deep comparison. */
  List<Difference> step(Step step, boolean isLast) throws IOException, InterruptedException {
    steps.add(step);
    List<Difference> differences = new ArrayList<>(call(step));
    boolean deep = isLast || steps.size() % DEEP_INTERVAL == 0;
    if (step.changes() || deep) {
      tree = Observation.tree(hdfs.client(Target.SUPERUSER), deep);
      Observation actual = Observation.tree(o3.client(Target.SUPERUSER), deep);
      differences.addAll(unknown(Difference.between(step, true, tree, actual)));
    }
    return differences;
  }

  /**
   * Makes a step's call on both filesystems. If the first one refuses a call that the second is known to accept, the
   * second does not get the call, so that the trees stay equal.
   */
  private List<Difference> call(Step step) throws IOException, InterruptedException {
    boolean hdfsFirst = KnownDifference.hdfsMayRefuse(step);
    Observation first = (hdfsFirst ? hdfs : o3).run(steps.size(), step);
    for (KnownDifference known : KnownDifference.values()) {
      if (hdfsFirst ? known.onlyHdfsRefuses(step, first) : known.onlyO3Refuses(step, first, this)) {
        counts.merge(known, 1, Integer::sum);
        (hdfsFirst ? o3 : hdfs).skip(steps.size());
        return List.of();
      }
    }
    Observation second = (hdfsFirst ? o3 : hdfs).run(steps.size(), step);
    return unknown(Difference.between(step, false, hdfsFirst ? first : second, hdfsFirst ? second : first));
  }

  private List<Difference> unknown(List<Difference> differences) throws IOException {
    List<Difference> unknown = new ArrayList<>();
    for (Difference difference : differences) {
      List<String> values = List.of(difference.field().name(), difference.expected(), difference.actual());
      if (handled.contains(values)) {
        continue;
      }
      Optional<KnownDifference> known = KnownDifference.find(difference, this);
      known.ifPresentOrElse(found -> counts.merge(found, 1, Integer::sum), () -> unknown.add(difference));
      if (difference.isLabel() || known.isEmpty() && difference.inTree()) {
        handled.add(values);
      }
    }
    return unknown;
  }

  /** Returns the full path of a path that is relative to the sequence's root directory. */
  String absolute(String path) {
    return path.equals("/") ? hdfs.root : hdfs.root + path;
  }

  /** Returns the reference's files or directories, including those in snapshots after a deep comparison. */
  List<String> paths(String type) {
    return tree.paths(type);
  }

  /** Returns whether the reference has a directory with the sticky bit at the path. */
  boolean isSticky(String path) {
    return tree.values.getOrDefault(new Observation.Field(path, "permission"), "").matches(".*[tT]");
  }

  boolean hasWriter(int slot) {
    return hdfs.writers.containsKey(slot);
  }

  /** Returns whether a writer's file is still open in the reference. */
  boolean hasLease(int slot) throws IOException {
    DFSOutputStream stream = (DFSOutputStream) hdfs.writers.get(slot).getWrappedStream();
    return reference.isOpen("/.reserved/.inodes/" + stream.getFileId());
  }

  boolean hasWriters() {
    return !hdfs.writers.isEmpty();
  }

  @Override
  public void close() throws IOException, InterruptedException {
    hdfs.close();
    o3.close();
  }
}
