import java.io.IOException;
import java.util.Map;
import org.apache.iceberg.rest.RESTCatalog;
import org.apache.iceberg.view.ViewCatalogTests;
import org.junit.jupiter.api.AfterEach;

/** Runs Apache Iceberg's tests of views. */
final class ViewsTest extends ViewCatalogTests<RESTCatalog> {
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
  protected RESTCatalog tableCatalog() {
    return catalog;
  }

  @Override
  protected String viewLocation(String... names) {
    return Warehouse.LOCATION + "view-" + String.join("/", names);
  }

  @Override
  protected boolean requiresNamespaceCreate() {
    return true;
  }

  @Override
  protected boolean supportsServerSideRetry() {
    return true;
  }
}
