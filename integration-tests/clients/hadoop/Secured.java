import java.io.ByteArrayOutputStream;
import java.io.FilterInputStream;
import java.io.FilterOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.InetAddress;
import java.net.Socket;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.security.PrivilegedExceptionAction;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.net.StandardSocketFactory;
import org.apache.hadoop.security.SaslPropertiesResolver;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.security.token.Token;
import org.apache.hadoop.util.StringUtils;
import org.apache.log4j.BasicConfigurator;
import org.apache.log4j.Level;
import org.apache.log4j.Logger;

/**
 * Checks Kerberos, tokens and proxy users at every protection level with Hadoop's client.
 *
 * <p>Usage: {@code Secured KEYTAB STRICT_URI URI...}. {@code KRB5CCNAME} names a ticket cache of alice. The keytab has
 * the keys of {@code hive/localhost}, which may act for bob, and of {@code yarn/localhost}. The gateway at STRICT_URI
 * requires {@code privacy}. Each further URI is a directory of the same bucket, on a gateway that accepts every level.
 */
public final class Secured {
  private static final String REALM = "@O3.TEST";
  private static final String MARKER = "confidential contents ";
  private static final String FILE_PREFIX = "confidential-name-";
  /** More than one packet. */
  private static final byte[] DATA = MARKER.repeat(3500).getBytes(StandardCharsets.US_ASCII);
  private static final int APPENDED = 1000;
  /** Everything that the client has sent and received. */
  private static final ByteArrayOutputStream TRAFFIC = new ByteArrayOutputStream();

  private static String keytab;

  public static void main(String[] arguments) throws Exception {
    // The client only logs why a block transfer fails.
    BasicConfigurator.configure();
    Logger.getRootLogger().setLevel(Level.WARN);
    keytab = arguments[0];
    UserGroupInformation.setConfiguration(configuration("authentication"));
    for (String uri : Arrays.copyOfRange(arguments, 2, arguments.length)) {
      Token<?> token = connect(uri, alice(), configuration("privacy")).getDelegationToken("yarn/localhost" + REALM);
      for (String level : List.of("authentication", "integrity", "privacy")) {
        roundTrip(uri, alice(), "alice", configuration(level));
        roundTrip(uri, holderOf(token), "alice", configuration(level));
        roundTrip(uri, actingFor("bob"), "bob", configuration(level));
      }
      roundTrip(uri, alice(), "alice", withAes());
      Configuration rc4 = configuration("privacy");
      rc4.setClass("hadoop.security.saslproperties.resolver.class", Rc4Only.class, SaslPropertiesResolver.class);
      roundTrip(uri, holderOf(token), "alice", rc4);
    }
    checkTokens(arguments[2]);
    checkStrictGateway(arguments[1]);
    assertRefused("not allowed to impersonate carol", () -> list(arguments[2], actingFor("carol"), withAes()));
    UserGroupInformation notProxy = UserGroupInformation.createProxyUser("bob", alice());
    assertRefused("not allowed to impersonate bob", () -> list(arguments[2], notProxy, withAes()));
  }

  /** A proxy user gets a token for another user, and YARN renews and cancels it. */
  private static void checkTokens(String uri) throws Exception {
    Token<?> token = connect(uri, actingFor("bob"), withAes()).getDelegationToken("yarn/localhost" + REALM);
    roundTrip(uri, holderOf(token), "bob", withAes());
    assertRefused("only its renewer", () -> as(alice(), () -> token.renew(withAes())));
    as(service("yarn"), () -> {
      check(token.renew(withAes()) > System.currentTimeMillis(), "the renewed token is valid");
      token.cancel(withAes());
      return null;
    });
    assertRefused("cancelled", () -> list(uri, holderOf(token), withAes()));
  }

  private static void checkStrictGateway(String uri) throws Exception {
    // The path is too long for a DIGEST-MD5 user name, and each packet is wrapped in one large token.
    Configuration large = configuration("privacy");
    large.setInt("dfs.client-write-packet-size", 1 << 20);
    FileSystem fs = connect(uri, alice(), large);
    byte[] data = MARKER.repeat(10_000).getBytes(StandardCharsets.US_ASCII);
    Path file = new Path(uri + "/deep/file");
    try (OutputStream out = fs.create(file)) {
      out.write(data);
    }
    for (int depth = 0; depth < 16; depth++) {
      Path parent = new Path(uri + "/parent" + depth);
      fs.mkdirs(parent);
      String name = "n".repeat(250);
      String[] parts = file.toUri().getPath().split("/", 3);
      check(fs.rename(new Path(uri + "/" + parts[1]), new Path(parent, name)), "the directory moves");
      file = new Path(new Path(parent, name), parts[2]);
    }
    check(Arrays.equals(read(fs, file), data), "a file with a long path is readable");

    Path readable = roundTrip(uri, alice(), "alice", withAes());
    Token<?> token = fs.getDelegationToken("yarn");
    for (UserGroupInformation user : List.of(alice(), holderOf(token))) {
      assertRefused("No common protection layer", () -> list(uri, user, configuration("integrity")));
    }
    for (String dataLevel : List.of("", "authentication", "integrity")) {
      Configuration weak = configuration("privacy");
      weak.set("dfs.data.transfer.protection", dataLevel);
      assertRefused("Could not obtain block", () -> read(connect(uri, alice(), weak), readable));
    }
  }

  /** Writes, appends to and reads a new file, and checks what an observer of the connections sees. */
  private static Path roundTrip(String uri, UserGroupInformation user, String owner, Configuration conf)
      throws Exception {
    String level = conf.get("hadoop.rpc.protection");
    String label = uri + " as " + user + " with " + level + ": ";
    Path file = new Path(uri + "/" + FILE_PREFIX + UUID.randomUUID());
    TRAFFIC.reset();
    try (FileSystem fs = connect(uri, user, conf)) {
      try (OutputStream out = fs.create(file)) {
        out.write(DATA, 0, DATA.length - APPENDED);
      }
      try (OutputStream out = fs.append(file)) {
        out.write(DATA, DATA.length - APPENDED, APPENDED);
      }
      check(Arrays.equals(read(fs, file), DATA), label + "the contents are intact");
      check(fs.getFileChecksum(file).getLength() > 0, label + "the file has a checksum");
      check(fs.getFileStatus(file).getOwner().equals(owner), label + "the owner is " + owner);
    }
    String traffic = TRAFFIC.toString(StandardCharsets.ISO_8859_1);
    check(traffic.length() > 2 * DATA.length, label + "the traffic was recorded");
    for (String text : List.of(MARKER, FILE_PREFIX)) {
      check(traffic.contains(text) != level.equals("privacy"), label + "only privacy hides " + text);
    }
    return file;
  }

  private static Configuration configuration(String level) {
    Configuration conf = new Configuration();
    conf.set("hadoop.security.authentication", "kerberos");
    conf.set("dfs.namenode.kerberos.principal", "nn/localhost" + REALM);
    conf.set("hadoop.rpc.protection", level);
    conf.set("dfs.data.transfer.protection", level);
    conf.set("hadoop.rpc.socket.factory.class.default", RecordingSockets.class.getName());
    // Share no connections with another configuration, and fail without retries.
    conf.set("dfs.client.context", UUID.randomUUID().toString());
    conf.setInt("ipc.client.connect.max.retries.on.sasl", 0);
    conf.setInt("dfs.client.max.block.acquire.failures", 0);
    return conf;
  }

  private static Configuration withAes() {
    Configuration conf = configuration("privacy");
    conf.set("dfs.encrypt.data.transfer.cipher.suites", "AES/CTR/NoPadding");
    return conf;
  }

  private static UserGroupInformation alice() throws IOException {
    return UserGroupInformation.getUGIFromTicketCache(System.getenv("KRB5CCNAME"), null);
  }

  private static UserGroupInformation service(String name) throws IOException {
    return UserGroupInformation.loginUserFromKeytabAndReturnUGI(name + "/localhost" + REALM, keytab);
  }

  private static UserGroupInformation actingFor(String name) throws IOException {
    return UserGroupInformation.createProxyUser(name, service("hive"));
  }

  private static UserGroupInformation holderOf(Token<?> token) {
    UserGroupInformation user = UserGroupInformation.createRemoteUser("task");
    user.addToken(token);
    return user;
  }

  private static <T> T as(UserGroupInformation user, PrivilegedExceptionAction<T> action) throws Exception {
    return user.doAs(action);
  }

  private static FileSystem connect(String uri, UserGroupInformation user, Configuration conf) throws Exception {
    return as(user, () -> FileSystem.newInstance(URI.create(uri), conf));
  }

  private static Object list(String uri, UserGroupInformation user, Configuration conf) throws Exception {
    return connect(uri, user, conf).listStatus(new Path(uri + "/"));
  }

  private static byte[] read(FileSystem fs, Path file) throws IOException {
    try (InputStream in = fs.open(file)) {
      return in.readAllBytes();
    }
  }

  private static void assertRefused(String cause, PrivilegedExceptionAction<?> attempt) throws Exception {
    try {
      attempt.run();
    } catch (IOException error) {
      String text = StringUtils.stringifyException(error);
      check(text.contains(cause), "the error names the cause \"" + cause + "\": " + text);
      return;
    }
    throw new AssertionError("expected a refusal: " + cause);
  }

  private static void check(boolean condition, String expectation) {
    if (!condition) {
      throw new AssertionError("failed: " + expectation);
    }
  }

  /** Makes DIGEST-MD5 choose RC4 instead of 3DES. */
  public static final class Rc4Only extends SaslPropertiesResolver {
    @Override
    public Map<String, String> getClientProperties(InetAddress server) {
      Map<String, String> properties = new HashMap<>(super.getClientProperties(server));
      properties.put("com.sun.security.sasl.digest.cipher", "rc4");
      return properties;
    }
  }

  /** Copies the bytes of all RPC and data connections to {@link #TRAFFIC}. */
  public static final class RecordingSockets extends StandardSocketFactory {
    @Override
    public Socket createSocket() {
      return new Socket() {
        @Override
        public InputStream getInputStream() throws IOException {
          return new FilterInputStream(super.getInputStream()) {
            @Override
            public int read(byte[] bytes, int offset, int length) throws IOException {
              int count = in.read(bytes, offset, length);
              TRAFFIC.write(bytes, offset, Math.max(count, 0));
              return count;
            }
          };
        }

        @Override
        public OutputStream getOutputStream() throws IOException {
          return new FilterOutputStream(super.getOutputStream()) {
            @Override
            public void write(byte[] bytes, int offset, int length) throws IOException {
              TRAFFIC.write(bytes, offset, length);
              out.write(bytes, offset, length);
            }
          };
        }
      };
    }
  }
}
