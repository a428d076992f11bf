import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.URI;
import java.nio.file.Files;
import java.security.KeyStore;
import java.security.PrivilegedExceptionAction;
import java.security.cert.CertificateFactory;
import java.util.Objects;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.hdfs.security.token.delegation.DelegationTokenIdentifier;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.security.authentication.client.AuthenticatedURL;
import org.apache.hadoop.security.token.Token;

/**
 * Checks swebhdfs with Kerberos, a proxy user and delegation tokens, with Hadoop's client.
 *
 * <p>Usage: {@code SecureWebHdfs URI CA_FILE KEYTAB}. The keytab has the keys of {@code hue}, which may act for
 * {@code alice}, and of {@code rm/localhost}, which the server maps to {@code yarn}.
 */
public final class SecureWebHdfs {
  private static final String RENEWER = "rm/localhost@O3.TEST";

  public static void main(String[] arguments) throws Exception {
    URI uri = URI.create(arguments[0]);
    trust(java.nio.file.Path.of(arguments[1]), java.nio.file.Path.of(arguments[2] + ".truststore"));
    Configuration conf = new Configuration();
    conf.set("hadoop.security.authentication", "kerberos");
    conf.setBoolean("fs.swebhdfs.impl.disable.cache", true);
    UserGroupInformation.setConfiguration(conf);
    UserGroupInformation hue = UserGroupInformation.loginUserFromKeytabAndReturnUGI("hue", arguments[2]);
    UserGroupInformation yarn = UserGroupInformation.loginUserFromKeytabAndReturnUGI(RENEWER, arguments[2]);

    AuthenticatedURL.Token cookie = new AuthenticatedURL.Token();
    URI home = URI.create("https://" + uri.getAuthority() + "/webhdfs/v1/?op=GETHOMEDIRECTORY");
    expect(200, as(hue, () -> new AuthenticatedURL().openConnection(home.toURL(), cookie).getResponseCode()));
    expect(true, cookie.isSet());

    UserGroupInformation alice = UserGroupInformation.createProxyUser("alice", hue);
    FileSystem proxied = as(alice, () -> FileSystem.get(uri, conf));
    writeAndRead(proxied, "/proxied");
    UserGroupInformation root = UserGroupInformation.createProxyUser("root", hue);
    expectRefusal("impersonate root", () -> as(root, () -> FileSystem.get(uri, conf).mkdirs(new Path("/x"))));

    Token<?> token = proxied.getDelegationToken(RENEWER);
    DelegationTokenIdentifier identifier = (DelegationTokenIdentifier) token.decodeIdentifier();
    expect("SWEBHDFS delegation", token.getKind().toString());
    expect("alice hue yarn", identifier.getOwner() + " " + identifier.getRealUser() + " " + identifier.getRenewer());
    UserGroupInformation task = UserGroupInformation.createRemoteUser("task");
    task.addToken(token);
    FileSystem delegated = as(task, () -> FileSystem.get(uri, conf));
    writeAndRead(delegated, "/delegated");

    expectRefusal("only its renewer", () -> as(hue, () -> token.renew(conf)));
    expect(true, as(yarn, () -> token.renew(conf)) > System.currentTimeMillis());
    writeAndRead(delegated, "/renewed");
    as(yarn, () -> {
      token.cancel(conf);
      return null;
    });
    expectRefusal("cancelled", () -> delegated.getFileStatus(new Path("/")));
  }

  /** Makes the certificate in a PEM file the JVM's only trusted one. */
  private static void trust(java.nio.file.Path pem, java.nio.file.Path store) throws Exception {
    KeyStore trusted = KeyStore.getInstance("JKS");
    trusted.load(null, null);
    try (InputStream in = Files.newInputStream(pem); OutputStream out = Files.newOutputStream(store)) {
      trusted.setCertificateEntry("gateway", CertificateFactory.getInstance("X.509").generateCertificate(in));
      trusted.store(out, new char[0]);
    }
    System.setProperty("javax.net.ssl.trustStore", store.toString());
  }

  private static void writeAndRead(FileSystem fs, String name) throws IOException {
    Path file = new Path(name);
    try (var out = fs.create(file)) {
      out.writeUTF("first");
    }
    try (var out = fs.append(file)) {
      out.writeUTF("second");
    }
    try (var in = fs.open(file)) {
      expect("first second", in.readUTF() + " " + in.readUTF());
    }
    expect("alice", fs.getFileStatus(file).getOwner());
  }

  private static <T> T as(UserGroupInformation user, PrivilegedExceptionAction<T> action) throws Exception {
    return user.doAs(action);
  }

  private static void expect(Object expected, Object actual) {
    if (!Objects.equals(expected, actual)) {
      throw new AssertionError("expected " + expected + ", but got " + actual);
    }
  }

  private static void expectRefusal(String reason, PrivilegedExceptionAction<?> attempt) throws Exception {
    try {
      attempt.run();
    } catch (IOException refusal) {
      if (refusal.toString().contains(reason)) {
        return;
      }
      throw refusal;
    }
    throw new AssertionError("expected a refusal with the reason: " + reason);
  }
}
