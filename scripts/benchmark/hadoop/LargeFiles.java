import java.io.IOException;
import java.io.OutputStream;
import java.util.Arrays;
import java.util.List;
import java.util.Random;
import java.util.stream.IntStream;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FSDataInputStream;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.parquet.HadoopReadOptions;
import org.apache.parquet.ParquetReadOptions;
import org.apache.parquet.column.ColumnDescriptor;
import org.apache.parquet.column.page.DataPage;
import org.apache.parquet.column.page.PageReadStore;
import org.apache.parquet.column.page.PageReader;
import org.apache.parquet.example.data.Group;
import org.apache.parquet.example.data.simple.SimpleGroup;
import org.apache.parquet.hadoop.ParquetFileReader;
import org.apache.parquet.hadoop.ParquetWriter;
import org.apache.parquet.hadoop.example.ExampleParquetWriter;
import org.apache.parquet.hadoop.util.HadoopInputFile;
import org.apache.parquet.schema.MessageType;
import org.apache.parquet.schema.PrimitiveType;
import org.apache.parquet.schema.Type;

/** Writes and reads one large file. Each method returns the bytes that its user wanted to transfer. */
final class LargeFiles {
  private static final int BUFFER_BYTES = 1 << 20;
  private static final int COLUMNS = 100;
  /** A query reads every tenth column. */
  private static final int COLUMN_STEP = 10;

  private LargeFiles() {}

  private static byte[] pattern() {
    byte[] data = new byte[BUFFER_BYTES];
    new Random(1).nextBytes(data);
    return data;
  }

  /** Writes whole buffers, without a flush. */
  static long write(FileSystem fs, Path path, long bytes) throws IOException {
    byte[] data = pattern();
    try (OutputStream out = fs.create(path)) {
      for (long count = 0; count < bytes / BUFFER_BYTES; count++) {
        out.write(data);
      }
    }
    return bytes / BUFFER_BYTES * BUFFER_BYTES;
  }

  /** Reads and verifies a file of {@link #write}. */
  static long scan(FileSystem fs, Path path) throws IOException {
    byte[] expected = pattern();
    byte[] found = new byte[BUFFER_BYTES];
    long length = fs.getFileStatus(path).getLen();
    try (FSDataInputStream in = fs.open(path)) {
      for (long offset = 0; offset < length; offset += BUFFER_BYTES) {
        in.readFully(found);
        if (!Arrays.equals(expected, found)) {
          throw new IOException(path + " has wrong data at offset " + offset);
        }
      }
    }
    return length;
  }

  private static MessageType schema(int step) {
    List<Type> columns = IntStream.range(0, COLUMNS / step)
        .<Type>mapToObj(n -> new PrimitiveType(
            Type.Repetition.REQUIRED, PrimitiveType.PrimitiveTypeName.INT64, "c" + n * step))
        .toList();
    return new MessageType("table", columns);
  }

  /** Writes a Parquet table of random numbers. */
  static long writeTable(Configuration conf, Path path, long bytes) throws IOException {
    MessageType schema = schema(1);
    Random random = new Random(1);
    try (ParquetWriter<Group> writer =
        ExampleParquetWriter.builder(path).withConf(conf).withType(schema).withDictionaryEncoding(false).build()) {
      for (long count = 0; count < bytes / COLUMNS / Long.BYTES; count++) {
        Group row = new SimpleGroup(schema);
        IntStream.range(0, COLUMNS).forEach(column -> row.add(column, random.nextLong()));
        writer.write(row);
      }
    }
    return bytes;
  }

  /** Reads some columns of a table of {@link #writeTable}, and verifies the checksums of their pages. */
  static long readColumns(Configuration conf, Path path) throws IOException {
    MessageType wanted = schema(COLUMN_STEP);
    ParquetReadOptions options = HadoopReadOptions.builder(conf).usePageChecksumVerification().build();
    long bytes = 0;
    try (ParquetFileReader reader = ParquetFileReader.open(HadoopInputFile.fromPath(path, conf), options)) {
      reader.setRequestedSchema(wanted);
      for (PageReadStore rows = reader.readNextRowGroup(); rows != null; rows = reader.readNextRowGroup()) {
        for (ColumnDescriptor column : wanted.getColumns()) {
          PageReader pages = rows.getPageReader(column);
          for (DataPage page = pages.readPage(); page != null; page = pages.readPage()) {
            bytes += page.getCompressedSize();
          }
        }
      }
    }
    return bytes;
  }
}
