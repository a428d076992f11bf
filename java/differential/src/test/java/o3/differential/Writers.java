package o3.differential;

import java.io.IOException;
import java.util.EnumSet;
import java.util.List;
import org.apache.hadoop.fs.FSDataOutputStream;
import org.apache.hadoop.hdfs.DFSOutputStream;
import org.apache.hadoop.hdfs.client.HdfsDataOutputStream;
import org.apache.hadoop.hdfs.client.HdfsDataOutputStream.SyncFlag;

/** The operations on writers that stay open between steps, and on their leases. Writers are numbered by slot. */
record Writers(Generator g) {
  private static final int SLOTS = 2;

  void register() {
    g.add(4, this::open);
    g.add(6, this::flush);
    g.add(2, this::close);
    g.add(2, this::recoverLease);
    g.add(2, this::isFileClosed);
  }

  private Step open() {
    int slot = g.below(SLOTS);
    if (g.run.hasWriter(slot)) {
      return null;
    }
    if (g.chance(40)) {
      String path = g.file();
      return g.change("openForAppend", List.of(path), "writer " + slot,
          (c, out) -> c.session().writers.put(slot, c.fs().append(c.path(path))));
    }
    String path = g.newPath();
    long blockSize = g.blockSize();
    return g.change("openNew", List.of(path), "writer " + slot + ", blocks of " + blockSize, (c, out) -> {
      FSDataOutputStream writer = c.fs().create(c.path(path), true, Changes.BUFFER_SIZE, g.replication, blockSize);
      c.session().writers.put(slot, writer);
    });
  }

  private Step flush() {
    int slot = g.below(SLOTS);
    byte[] data = g.data();
    boolean isSync = g.chance(50);
    String arguments = "writer " + slot + ", " + data.length + " bytes";
    return !g.run.hasWriter(slot) ? null : g.change(isSync ? "hsync" : "hflush", List.of(), arguments, (c, out) -> {
      HdfsDataOutputStream writer = (HdfsDataOutputStream) c.session().writers.get(slot);
      writer.write(data);
      if (isSync) {
        writer.hsync(EnumSet.of(SyncFlag.UPDATE_LENGTH));
      } else {
        writer.hflush();
      }
      out.put("", "position", writer.getPos());
    });
  }

  private Step close() {
    int slot = g.below(SLOTS);
    return g.run.hasWriter(slot) ? close("close", slot, g.data()) : null;
  }

  private Step close(String operation, int slot, byte[] data) {
    return g.change(operation, List.of(), "writer " + slot + ", " + data.length + " bytes", (c, out) -> {
      FSDataOutputStream writer = c.session().writers.remove(slot);
      try {
        writeAndClose(writer, data);
      } catch (IOException e) {
        if (operation.equals("closeWithoutLease")) {
          c.session().target.explainFailedWriter(c, ((DFSOutputStream) writer.getWrappedStream()).getFileId());
        }
        throw e;
      }
    });
  }

  private static void writeAndClose(FSDataOutputStream writer, byte[] data) throws IOException {
    // After a failure both calls throw the same exception, which try-with-resources cannot handle.
    try {
      writer.write(data);
    } finally {
      writer.close();
    }
  }

  /** Returns a step in which a writer whose file was deleted, replaced or recovered writes and closes, or null. */
  Step closeIfLeaseLost() throws IOException {
    for (int slot = 0; slot < SLOTS; slot++) {
      if (g.run.hasWriter(slot) && !g.run.hasLease(slot)) {
        return close("closeWithoutLease", slot, new byte[1]);
      }
    }
    return null;
  }

  private Step recoverLease() {
    String path = g.file();
    return g.change("recoverLease", List.of(path), "", (c, out) -> {
      if (!c.rpc().recoverLease(c.path(path))) {
        c.awaitClosed(c.path(path));
      }
    });
  }

  private Step isFileClosed() {
    String path = g.file();
    return g.query("isFileClosed", List.of(path), "", (c, out) -> out.result(c.rpc().isFileClosed(c.path(path))));
  }
}
