package o3;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.URI;
import java.security.PrivilegedExceptionAction;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.security.token.Token;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;

/** Tests a service ID with Kerberos. integration-tests/suites/kerberos starts the cluster and logs alice in. */
@EnabledIfEnvironmentVariable(named = "OZONE_TEST_TOKENS", matches = "kerberos")
class OmPrincipalTest {
  private static final String GATEWAY = "nn/_HOST@O3.TEST";
  private static final String OTHER = "other/_HOST@O3.TEST";
  private static final Path FILE = new Path("ofs://cluster1/secured/files/file");

  private final Configuration conf = new Configuration();

  private FileSystem connect(String omPrincipal, String nameNodePrincipal) throws Exception {
    conf.setInt("fs.ofs.gateway.port", URI.create(System.getProperty("uri")).getPort());
    conf.set("ozone.om.service.ids", "cluster1");
    conf.set("ozone.om.nodes.cluster1", "om1");
    conf.set("ozone.om.address.cluster1.om1", "localhost:9862");
    conf.set("ozone.om.kerberos.principal", omPrincipal);
    conf.set("dfs.namenode.kerberos.principal", nameNodePrincipal);
    conf.setInt("dfs.client.failover.max.attempts", 0);
    conf.setInt("ipc.client.connect.max.retries.on.sasl", 0);
    // A new login shares no connection with an earlier one.
    return connect(UserGroupInformation.getUGIFromTicketCache(System.getenv("KRB5CCNAME"), null));
  }

  private FileSystem connect(UserGroupInformation user) throws Exception {
    return user.doAs((PrivilegedExceptionAction<FileSystem>) () -> FileSystem.newInstance(FILE.toUri(), conf));
  }

  @Test
  void eitherPrincipalIsAcceptedAndNoOther() throws Exception {
    Site.write(connect(GATEWAY, OTHER), FILE, "data");
    assertEquals("data", Site.read(connect(OTHER, GATEWAY), FILE));
    Site.assertFails("invalid Kerberos principal", () -> connect(OTHER, OTHER).exists(FILE));
  }

  @Test
  void aTaskNeedsOnlyTheToken() throws Exception {
    Token<?> token = connect(GATEWAY, "").getDelegationToken("alice");
    UserGroupInformation task = UserGroupInformation.createRemoteUser("alice");
    task.addToken(token);
    Site.write(connect(task), FILE, "task");
    assertEquals("task", Site.read(connect(task), FILE));
    assertTrue(token.renew(conf) > System.currentTimeMillis());
  }
}
