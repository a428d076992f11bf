package o3;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.net.URI;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** What only {@code o3fs://} has to do, whose root is one bucket. */
class OneBucketTest {
  private final URI direct = URI.create(System.getProperty("uri"));

  @BeforeEach
  void onlyOverO3fs() {
    assumeTrue(direct.getScheme().equals("o3fs"));
  }

  @Test
  void noPathLeadsOutOfTheBucket() throws Exception {
    assertFalse(FileSystem.get(direct, new Configuration()).exists(new Path("/.reserved/volumes")));
  }

  @Test
  void aDeadGatewayIsPassedOver() throws Exception {
    String[] parts = direct.getAuthority().split("\\.", 3);
    Configuration conf = new Configuration();
    conf.set("dfs.nameservices", "both");
    conf.set("dfs.ha.namenodes.both", "dead,live");
    conf.set("dfs.namenode.rpc-address.both.dead", "127.0.0.1:1");
    conf.set("dfs.namenode.rpc-address.both.live", parts[2]);
    conf.setBoolean("dfs.client.failover.random.order", false);
    Path made = new Path("/failed-over");
    try (FileSystem fs = FileSystem.newInstance(URI.create("o3fs://" + parts[0] + "." + parts[1] + ".both/"), conf)) {
      assertTrue(fs.mkdirs(made));
    }
    assertTrue(FileSystem.get(direct, conf).delete(made, false));
  }
}
