package o3;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.File;
import java.io.FileOutputStream;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.net.URL;
import java.net.URLClassLoader;
import java.security.PrivilegedExceptionAction;
import java.util.List;
import java.util.UUID;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileContext;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Options;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.permission.FsPermission;
import org.apache.hadoop.hdfs.server.namenode.ha.ConfiguredFailoverProxyProvider;
import org.apache.hadoop.security.Credentials;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.security.token.Token;
import org.apache.hadoop.test.LambdaTestUtils;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;

/** Tests service IDs and the addresses of OMs. The cluster must issue delegation tokens. */
class SiteAddressesTest extends Site {
  private static final String PORT = "fs.ofs.gateway.port";
  private static final Path ROOT = new Path("/");

  /** Reserves the address of each service's first gateway, and refuses connections. */
  private final Socket dead = new Socket();

  @BeforeEach
  void writeOzoneSite(@TempDir File directory) throws IOException {
    dead.bind(new InetSocketAddress("127.0.0.9", gateway.getPort()));
    Configuration site = new Configuration(false);
    site.setInt(PORT, gateway.getPort());
    site.set("ozone.om.service.ids", "cluster1, om_service");
    for (String id : List.of("cluster1", "om_service")) {
      site.set("ozone.om.nodes." + id, "om1, om2");
      site.set("ozone.om.address." + id + ".om1", "127.0.0.9");
      site.set("ozone.om.address." + id + ".om2", gateway.getHost() + ":19862");
    }
    try (var out = new FileOutputStream(new File(directory, "ozone-site.xml"))) {
      site.writeXml(out);
    }
    conf.setClassLoader(new URLClassLoader(new URL[] {directory.toURI().toURL()}, conf.getClassLoader()));
    conf.setBoolean("dfs.client.failover.random.order", false);
    conf.setInt("ipc.client.connect.max.retries", 0);
    connect(ofs).mkdirs(path("files"));
  }

  @AfterEach
  void releaseAddress() throws IOException {
    dead.close();
  }

  @ParameterizedTest
  @ValueSource(strings = {"cluster1", "om_service", "HOST", "HOST:9862", "HOST:19862"})
  void everyAddressWorksWithBothSchemesAndApis(String form) throws Exception {
    String authority = form.replace("HOST", gateway.getHost());
    assertReachesBucket("ofs://" + authority + "/" + volume + "/files");
    assertReachesBucket("o3fs://files." + volume + "." + authority);
  }

  private void assertReachesBucket(String bucket) throws Exception {
    Path file = new Path(bucket + "/file");
    FileSystem fs = connect(bucket);
    write(fs, file, bucket);
    assertEquals(file, fs.listStatus(file.getParent())[0].getPath());
    assertNull(fs.getConf().get("dfs.nameservices"));
    FileContext context = FileContext.getFileContext(file.toUri(), conf);
    assertEquals(file, context.makeQualified(Path.getPathWithoutSchemeAndAuthority(file)));
    context.rename(file, file.suffix("2"), Options.Rename.OVERWRITE);
    assertEquals(bucket, read(connect(ofs), path("files/file2")));
    assertFalse(context.util().exists(new Path(bucket.replace("files", "other") + "/file2")));
  }

  @Test
  void o3fsWithoutAHostUsesTheOnlyCluster() throws Exception {
    String bucket = "o3fs://files." + volume;
    assertFails("exactly one cluster", () -> connect(bucket));
    conf.set("ozone.om.service.ids", "cluster1");
    assertReachesBucket(bucket);
    conf.set("ozone.om.service.ids", "");
    assertFails("exactly one cluster", () -> connect(bucket));
    conf.set("ozone.om.address", gateway.getHost() + ":29862");
    assertReachesBucket(bucket);
  }

  @Test
  void theOmPortIsUsedOnlyIfAGatewayHasMovedThere() throws Exception {
    try (Socket closed = new Socket()) {
      closed.bind(new InetSocketAddress(gateway.getHost(), 0));
      conf.setInt(PORT, closed.getLocalPort());
      conf.set("ozone.om.address", gateway.getAuthority());
      assertTrue(connect(ofs).exists(path("files")));
      String om = System.getenv("OZONE_OM_ADDRESS");
      conf.set("ozone.om.address", om);
      assertFails(":" + closed.getLocalPort(), () -> connect("ofs://" + om).exists(ROOT));
    }
  }

  @Test
  void aNameServiceOverridesAServiceId() throws Exception {
    conf.set("ozone.om.nodes.cluster1", "undefined");
    conf.set("dfs.nameservices", "cluster1");
    conf.set("dfs.ha.namenodes.cluster1", "a");
    conf.set("dfs.namenode.rpc-address.cluster1.a", gateway.getAuthority());
    conf.set("dfs.client.failover.proxy.provider.cluster1", ConfiguredFailoverProxyProvider.class.getName());
    Token<?> token = connect("ofs://cluster1").getDelegationToken("yarn");
    assertEquals("HDFS_DELEGATION_TOKEN ha-hdfs:cluster1", token.getKind() + " " + token.getService());
  }

  @ParameterizedTest
  @CsvSource({"ozone.om.nodes.cluster1,''", "ozone.om.address.cluster1.om2,''", PORT + ",65536"})
  void anInvalidSettingIsNamed(String key, String value) {
    conf.set(key, value);
    assertFails(key, () -> connect("ofs://cluster1"));
  }

  @ParameterizedTest
  @ValueSource(strings = {"ofs://cluster1/VOLUME/files", "o3fs://files.VOLUME.om_service"})
  void aTokenIsUsedReplacedRenewedAndCancelled(String form) throws Exception {
    String bucket = form.replace("VOLUME", volume);
    connect(ofs).setPermission(path("files"), new FsPermission((short) 0777));
    conf.setInt("ipc.client.connection.maxidletime", 0);
    UserGroupInformation task = UserGroupInformation.createRemoteUser("task");
    FileSystem fs = task.doAs((PrivilegedExceptionAction<FileSystem>) () -> connect(bucket));
    for (String owner : List.of("alice", "bob")) {
      Credentials job = new Credentials();
      FileSystem issuer = as(owner, () -> connect(bucket));
      Token<?> token = issuer.addDelegationTokens("yarn", job)[0];
      assertEquals(0, issuer.addDelegationTokens("yarn", job).length);
      assertEquals(owner, token.decodeIdentifier().getUser().getUserName());
      task.addCredentials(job);
      // A connection keeps its user until it closes.
      LambdaTestUtils.eventually(10_000, 20, () -> {
        Path directory = new Path(bucket + "/" + UUID.randomUUID());
        fs.mkdirs(directory);
        assertEquals(owner, fs.getFileStatus(directory).getOwner());
      });
      assertEquals(1, task.getCredentials().numberOfTokens());
      assertTrue(as("yarn", () -> token.renew(conf)) > System.currentTimeMillis());
      as("yarn", () -> {
        token.cancel(conf);
        assertFails("cancelled", () -> token.renew(conf));
        return null;
      });
    }
  }
}
