import java.io.IOException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.iceberg.catalog.Namespace;
import org.apache.iceberg.rest.RESTCatalog;

/** Opens the catalog that the environment names, and empties it after a test. */
final class Warehouse {
  static final String LOCATION = "s3://lake/custom/";

  private final List<RESTCatalog> opened = new ArrayList<>();

  RESTCatalog open(String name, Map<String, String> more) {
    Map<String, String> settings = new HashMap<>(more);
    settings.put("uri", System.getenv("CATALOG_URI"));
    settings.put("credential", System.getenv("CATALOG_CREDENTIAL"));
    settings.put("warehouse", "lake");
    settings.put("io-impl", "org.apache.iceberg.aws.s3.S3FileIO");
    settings.put("rest-page-size", "2");
    // Two tests write to a new location before they tell the catalog of it, so they need the user's own key.
    settings.put("header.X-Iceberg-Access-Delegation", "none");
    settings.put("s3.endpoint", System.getenv("AWS_ENDPOINT_URL"));
    settings.put("client.region", "us-east-1");
    // The tests expect these, which the client applies.
    for (int number = 1; number <= 4; number++) {
      String kind = number <= 2 ? "default" : "override";
      String value = "catalog-" + kind + "-key" + number;
      settings.put("table-" + kind + "." + kind + "-key" + number, value);
      settings.put("view-" + kind + ".key" + number, value);
    }
    RESTCatalog catalog = new RESTCatalog();
    catalog.initialize(name, settings);
    opened.add(catalog);
    return catalog;
  }

  void clear() throws IOException {
    dropChildren(opened.get(0), Namespace.empty());
    for (RESTCatalog catalog : opened) {
      catalog.close();
    }
  }

  private static void dropChildren(RESTCatalog catalog, Namespace parent) {
    for (Namespace namespace : catalog.listNamespaces(parent)) {
      dropChildren(catalog, namespace);
      catalog.listTables(namespace).forEach(table -> catalog.dropTable(table, false));
      catalog.listViews(namespace).forEach(catalog::dropView);
      catalog.dropNamespace(namespace);
    }
  }
}
