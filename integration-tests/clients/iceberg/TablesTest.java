import static org.assertj.core.api.Assertions.assertThatThrownBy;

import java.io.IOException;
import java.nio.file.Path;
import java.util.Map;
import org.apache.iceberg.BaseTable;
import org.apache.iceberg.catalog.CatalogTests;
import org.apache.iceberg.catalog.TableIdentifier;
import org.apache.iceberg.exceptions.NotFoundException;
import org.apache.iceberg.rest.RESTCatalog;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Runs Apache Iceberg's tests of namespaces and tables. */
final class TablesTest extends CatalogTests<RESTCatalog> {
  private final Warehouse warehouse = new Warehouse();
  private final RESTCatalog catalog = warehouse.open("o3", Map.of());

  @AfterEach
  void clear() throws IOException {
    warehouse.clear();
  }

  @Override
  protected RESTCatalog catalog() {
    return catalog;
  }

  @Override
  protected RESTCatalog initCatalog(String name, Map<String, String> settings) {
    return warehouse.open(name, settings);
  }

  @Override
  protected String baseTableLocation(TableIdentifier table) {
    return Warehouse.LOCATION + table;
  }

  @Override
  protected boolean requiresNamespaceCreate() {
    return true;
  }

  @Override
  protected boolean supportsNestedNamespaces() {
    return true;
  }

  @Override
  protected boolean supportsServerSideRetry() {
    return true;
  }

  @Override
  protected boolean supportsVariant() {
    return true;
  }

  /** The inherited test moves the file on the local disk. */
  @Test
  @Override
  public void testLoadTableWithMissingMetadataFile(@TempDir Path unused) {
    catalog.createNamespace(NS);
    BaseTable table = (BaseTable) catalog.createTable(TABLE, SCHEMA);
    String file = table.operations().current().metadataFileLocation();
    table.io().deleteFile(file);
    assertThatThrownBy(table::refresh).isInstanceOf(NotFoundException.class).hasMessageContaining(file);
  }
}
