package org.apache.hadoop.fs.ozone;

import java.util.Map;
import org.apache.hadoop.conf.Configuration;

/** Reads {@code ozone-site.xml}, which Hadoop does not load by itself. */
final class OzoneSite {
  private OzoneSite() {}

  /** Returns a copy of {@code conf} with the file's properties added. A property of {@code conf} takes precedence. */
  static Configuration addTo(Configuration conf) {
    Configuration site = new Configuration(false);
    site.setClassLoader(conf.getClassLoader());
    site.addResource("ozone-site.xml");
    Configuration merged = new Configuration(conf);
    for (Map.Entry<String, String> property : site) {
      merged.setIfUnset(property.getKey(), property.getValue());
    }
    return merged;
  }
}
