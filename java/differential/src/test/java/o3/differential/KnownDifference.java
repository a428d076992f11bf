package o3.differential;

import java.io.IOException;
import java.util.List;
import java.util.Locale;
import java.util.Optional;
import java.util.Set;
import java.util.TreeSet;
import java.util.regex.Pattern;

/**
 * The differences from HDFS that the test accepts. docs/reference/hdfs-compatibility.md describes each under the same
 * name, and the test fails if the two lists differ.
 */
enum KnownDifference {
  OPEN_FILES {
    @Override
    boolean explains(Difference d, Run run) throws IOException {
      if (d.is("totalLength", "spaceConsumed") || d.is("length") && d.field().path().equals("inode")) {
        return run.hasWriters();
      }
      return d.is("length", "blocks", "checksum") && run.reference.isOpen(run.absolute(d.field().path()));
    }
  },
  BLOCK_RANGES {
    @Override
    boolean explains(Difference d, Run run) throws IOException {
      boolean dependsOnBlocks = d.is("blocks") || d.is("checksum") && d.expected().startsWith("MD5");
      return dependsOnBlocks && run.reference.hasUnevenBlocks(run.absolute(d.field().path()));
    }
  },
  FAILING_CALLS {
    /** The operations that need several permissions, in another order than in HDFS, or that must not reveal a path. */
    private static final Pattern SEVERAL_CHECKS = Pattern.compile(
        "concat|rename2?|delete|getContentSummary|getQuotaUsage|getSnapshotDiffReport|.*Inode|openHandle");

    @Override
    boolean explains(Difference d, Run run) {
      return hasImpossiblePath(d) || hasTwoFaults(d);
    }

    private boolean hasImpossiblePath(Difference d) {
      boolean isBelowFile = d.hdfs().message.contains("is not a directory)");
      boolean isReserved = d.o3().message.contains("`.snapshot` is reserved")
          && !d.expected().endsWith("SnapshotAccessControlException");
      // A glob skips missing paths.
      boolean isMissed = !d.o3().succeeded() || d.after("globStatus");
      return d.is("exception") && (isBelowFile || isReserved) && !d.hdfs().succeeded() && isMissed;
    }

    private boolean hasTwoFaults(Difference d) {
      if (d.hdfs().succeeded() || d.o3().succeeded()) {
        return false;
      }
      if (d.is("exception")) {
        boolean isMissing = (d.expected() + d.actual()).contains("FileNotFound");
        boolean isSnapshotFault = (d.expected() + d.actual()).contains("Snapshot");
        return d.hdfs().isDenial() || d.o3().isDenial() || d.o3().message.contains("may not read inode")
            || d.after("append", "getSnapshotDiffReport") && isMissing && isSnapshotFault;
      }
      return d.is("denial") && (SEVERAL_CHECKS.matcher(d.step().operation()).matches()
          || d.step().arguments().matches(".*(trusted|system)\\.a.*") || d.hdfs().message.endsWith("a directory)"));
    }
  },
  STRICTER_CHECKS {
    @Override
    boolean onlyO3Refuses(Step step, Observation o3, Run run) {
      return switch (step.operation()) {
        case "truncate", "openHandle" -> o3.message.contains("access=READ,");
        case "getSnapshotListing" -> o3.message.contains("access=EXECUTE,");
        case "getSnapshotDiffReport" -> step.arguments().contains("''") && o3.message.contains("access=READ,");
        default -> false;
      };
    }
  },
  EXTRA_CALLS {
    private static final Pattern REFUSAL = Pattern.compile(String.join("|",
        "not in the same directory", "preferred block size", "is invalid or empty", "^Concat: the source file",
        "^Nested snapshottable", "is snapshottable and already has snapshots", "^Unable to rename because"));

    @Override
    boolean onlyHdfsRefuses(Step step, Observation hdfs) {
      return REFUSAL.matcher(hdfs.message).find()
          || step.operation().equals("append") && hdfs.message.contains("access=READ,")
          || step.arguments().contains("APPEND")
              && (hdfs.isDenial() || hdfs.message.matches(".*(for client .* exists|lease).*"));
    }

    @Override
    boolean explains(Difference d, Run run) {
      if (d.after("getSnapshotDiffReport") && d.step().arguments().equals("'' ''")) {
        return d.is("exception") && d.hdfs().isDenial();
      }
      // If a `concat` has two faults, O3 may report the other one.
      return d.after("concat") && d.is("exception") && List.of(d.expected(), d.actual()).stream().allMatch(
          name -> name.matches(".*(FileNotFound|HadoopIllegalArgument|SnapshotAccessControl)Exception"));
    }
  },
  SNAPSHOT_DIFF {
    @Override
    boolean explains(Difference d, Run run) {
      return d.is("diffMODIFY") && (d.actual().equals("yes") || run.steps.stream().anyMatch(step ->
          step.operation().matches("setQuota|.*setStoragePolicy") && step.path().endsWith(d.field().path())));
    }
  },
  FROZEN_SNAPSHOTS {
    @Override
    boolean explains(Difference d, Run run) {
      boolean isLaterTime = d.is("modificationTime") && !d.isFile() && stepOf(d.expected()) > stepOf(d.actual());
      return (isLaterTime || d.is("storagePolicy")) && d.field().path().contains("/.snapshot/")
          || d.after("getStoragePolicy") && d.is("result") && d.step().path().contains("/.snapshot/");
    }
  },
  SNAPSHOT_ONLY_FILES {
    @Override
    boolean explains(Difference d, Run run) throws IOException {
      boolean isUsage = !d.field().path().contains(".snapshot") && d.is(
          "totalLength", "fileCount", "directoryCount", "fileAndDirectoryCount", "spaceConsumed", "snapshotUsage");
      boolean isLookup = d.after("statInode", "readInode", "openHandle") && d.is("exception")
          && d.actual().endsWith("FileNotFoundException");
      return (isUsage || isLookup) && run.reference.hasSnapshots(run.absolute("/"));
    }
  };

  /** Returns whether this accounts for a difference. */
  boolean explains(Difference d, Run run) throws IOException {
    return false;
  }

  /** Returns whether O3 has refused a call that HDFS may accept. */
  boolean onlyO3Refuses(Step step, Observation o3, Run run) throws IOException {
    return false;
  }

  /** Returns whether HDFS has refused a call that O3 may accept. See {@link #hdfsMayRefuse}. */
  boolean onlyHdfsRefuses(Step step, Observation hdfs) {
    return false;
  }

  /** Returns whether {@link #onlyHdfsRefuses} applies to a step, which must then run on HDFS first. */
  static boolean hdfsMayRefuse(Step step) {
    return List.of("append", "concat", "allowSnapshot", "rename", "rename2").contains(step.operation())
        || step.arguments().contains("APPEND");
  }

  /** Returns the step in the label of a time, or -1 for a time that was set explicitly. */
  private static int stepOf(String time) {
    return time.startsWith("time") ? Integer.parseInt(time.substring(time.lastIndexOf(' ') + 1)) : -1;
  }

  static Optional<KnownDifference> find(Difference difference, Run run) throws IOException {
    for (KnownDifference known : values()) {
      if (known.explains(difference, run)) {
        return Optional.of(known);
      }
    }
    return Optional.empty();
  }

  /** Checks that the page's list items of the form {@code - **name**:} have exactly the names of this enum. */
  static void checkPage(String page) {
    Set<String> listed = new TreeSet<>();
    Pattern.compile("(?m)^- \\*\\*([a-z-]+)\\*\\*:").matcher(page).results().forEach(item -> listed.add(item.group(1)));
    Set<String> accepted = new TreeSet<>(List.of(values()).stream().map(KnownDifference::toString).toList());
    if (!listed.equals(accepted)) {
      throw new IllegalStateException("the compatibility page lists " + listed + ", but the test accepts " + accepted);
    }
  }

  @Override
  public String toString() {
    return name().toLowerCase(Locale.ROOT).replace('_', '-');
  }
}
