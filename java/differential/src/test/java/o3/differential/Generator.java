package o3.differential;

import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.function.Supplier;

/**
 * Chooses the steps of a sequence from a seed and from the reference's tree.
 *
 * <p>There are few names, so that operations collide. Odd seeds use snapshots and even seeds use name quotas, because
 * only HDFS counts the files of snapshots toward a quota.
 */
final class Generator {
  /** The names sort differently if a directory's name gets a trailing slash, and the last needs escaping in a URL. */
  static final List<String> NAMES = List.of("a", "a.b", "b", "c +%\u00e9");
  static final List<String> SNAPSHOTS = List.of("s1", "s2");
  private static final int DEPTH_MAX = 3;

  final Run run;
  /** The replication that O3 gives to new files. Steps request the same from both filesystems. */
  final short replication;
  private final Random random;
  private final boolean withSnapshots;
  private final List<Supplier<Step>> choices = new ArrayList<>();
  private final Writers writers = new Writers(this);

  Generator(long seed, Run run, boolean isWeb, short replication) {
    this.run = run;
    this.replication = replication;
    // The first values of `Random` are similar for similar seeds.
    random = new Random(new Random(seed).nextLong());
    withSnapshots = seed % 2 != 0;
    new Changes(this).register(isWeb, !withSnapshots);
    new Attributes(this).register();
    new Queries(this).register(isWeb);
    if (withSnapshots) {
      new Snapshots(this).register();
    }
    // WebHDFS has no flush, and the time at which its upload opens the file is not defined.
    if (!isWeb) {
      writers.register();
    }
  }

  /** Adds an operation. Its supplier returns {@code null} if the operation is not possible now. */
  void add(int weight, Supplier<Step> operation) {
    for (int i = 0; i < weight; i++) {
      choices.add(operation);
    }
  }

  Step next() throws IOException {
    Step step = withSnapshots && run.steps.isEmpty() ? new Snapshots(this).allowOnRoot() : writers.closeIfLeaseLost();
    while (step == null) {
      step = pick(choices).get();
    }
    return step;
  }

  /** Returns the user of a step. The superuser makes the changes that open and close paths to the others. */
  private String user() {
    return chance(20) ? Target.SUPERUSER : pick(Target.USERS);
  }

  Step change(String operation, List<String> paths, Object arguments, Step.Action action) {
    return new Step(user(), operation, paths, arguments.toString(), true, action);
  }

  /** Returns a change that only an administrator may make. */
  Step admin(String operation, List<String> paths, Object arguments, Step.Action action) {
    return new Step(Target.SUPERUSER, operation, paths, arguments.toString(), true, action);
  }

  Step query(String operation, List<String> paths, Object arguments, Step.Action action) {
    return new Step(user(), operation, paths, arguments.toString(), false, action);
  }

  <T> T pick(List<T> values) {
    return values.get(random.nextInt(values.size()));
  }

  boolean chance(int percent) {
    return random.nextInt(100) < percent;
  }

  int below(int bound) {
    return random.nextInt(bound);
  }

  /** Returns data whose length is often at or near a checksum or block boundary. */
  byte[] data() {
    byte[] data = new byte[pick(List.of(0, 1, 100, 512, 1024, 1025, 2048, 3000))];
    random.nextBytes(data);
    return data;
  }

  long blockSize() {
    return pick(List.of(1024L, 1024L, 2048L, 128L << 20));
  }

  /** Returns a path that often does not exist. One of its ancestors may be missing too, or may be a file. */
  String newPath() {
    String parent = chance(85) ? existing("directory") : existing("file");
    String path = child(parent.split("/").length > DEPTH_MAX ? "/" : parent, pick(NAMES));
    return chance(20) ? child(path, pick(NAMES)) : path;
  }

  /** Returns a path that is usually a file. */
  String file() {
    return chance(85) ? existing("file") : any();
  }

  /** Returns a path that is usually a directory. */
  String directory() {
    return chance(85) ? existing("directory") : any();
  }

  /** Returns a path that usually exists. It is sometimes in a snapshot. */
  String any() {
    String path = chance(20) ? newPath() : existing(chance(50) ? "file" : "directory");
    return chance(8) ? "/.snapshot/" + pick(SNAPSHOTS) + (path.equals("/") ? "" : path) : path;
  }

  /** Returns a path like {@link #any}, but never the sequence's root directory. */
  String belowRoot() {
    String path = any();
    return path.equals("/") ? newPath() : path;
  }

  String existing(String type) {
    List<String> paths = run.paths(type).stream().filter(path -> !path.contains(".snapshot")).toList();
    return paths.isEmpty() ? "/" + pick(NAMES) : pick(paths);
  }

  static String child(String directory, String name) {
    return (directory.equals("/") ? "" : directory) + "/" + name;
  }

  static String parent(String path) {
    return path.substring(0, Math.max(path.lastIndexOf('/'), 1));
  }
}
