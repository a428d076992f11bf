package o3;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.URI;
import java.security.PrivilegedExceptionAction;
import java.time.Duration;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.fs.SafeMode;
import org.apache.hadoop.fs.SafeModeAction;
import org.apache.hadoop.hdfs.security.token.delegation.DelegationTokenIdentifier;
import org.apache.hadoop.io.Text;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.security.token.Token;
import org.apache.hadoop.util.StringUtils;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Delegation tokens. They need clusters with settings of their own, which integration-tests/tests/it/tokens.rs starts. */
class TokensTest {
  private static final String MODE = "OZONE_TEST_TOKENS";
  private static final Path ROOT = new Path("/");

  private final Configuration conf = new Configuration();

  @ParameterizedTest
  @ValueSource(strings = {"hdfs", "webhdfs"})
  @EnabledIfEnvironmentVariable(named = MODE, matches = "issuing")
  void aTokenIsIssuedUsedRenewedAndCancelled(String scheme) throws Exception {
    Token<?> token = connect(scheme, user("alice")).getDelegationToken("yarn");
    var identifier = (DelegationTokenIdentifier) token.decodeIdentifier();
    assertEquals("alice", identifier.getOwner().toString());
    assertEquals("yarn", identifier.getRenewer().toString());
    assertEquals(Duration.ofDays(7).toMillis(), identifier.getMaxDate() - identifier.getIssueDate());
    assertActsAsAlice(connect(scheme, user("task", token)));

    Token<?> forged = new Token<>(token.getIdentifier(), new byte[32], token.getKind(), token.getService());
    assertRefused("does not match", () -> connect(scheme, user("task", forged)).getFileStatus(ROOT));
    // With a token of another service only, the client negotiates and falls back to its name.
    Token<?> foreign = new Token<>(token.getIdentifier(), token.getPassword(), token.getKind(), new Text("other:1"));
    assertActsAsAlice(connect(scheme, user("alice", foreign)));

    UserGroupInformation proxied = UserGroupInformation.createProxyUser("alice", user("hue"));
    assertRefused("not allowed to impersonate", () -> connect(scheme, proxied).getDelegationToken("yarn"));

    assertRefused("only its renewer", () -> as(user("alice"), () -> token.renew(conf)));
    long expiry = as(user("yarn"), () -> token.renew(conf));
    assertTrue(expiry > identifier.getIssueDate() + Duration.ofDays(1).toMillis());

    assertRefused("only its owner or renewer", () -> cancel(user("bob"), token));
    cancel(user("alice"), token);
    assertRefused("cancelled", () -> connect(scheme, user("task", token)).getFileStatus(ROOT));
  }

  @ParameterizedTest
  @ValueSource(strings = {"hdfs", "webhdfs"})
  @EnabledIfEnvironmentVariable(named = MODE, matches = "secure")
  void theCredentialsFileIsAcceptedAndANameIsNot(String scheme) throws Exception {
    assertActsAsAlice(connect(scheme, UserGroupInformation.getLoginUser()));
    assertRefused("SIMPLE authentication is not enabled", () -> connect(scheme, user("alice")).getFileStatus(ROOT));
  }

  @Test
  @EnabledIfEnvironmentVariable(named = MODE, matches = "secure")
  void aTokenGivesNoFurtherTokenAndNoSafeMode() throws Exception {
    FileSystem fs = connect("hdfs", UserGroupInformation.getLoginUser());
    assertRefused("authenticated by token", () -> fs.getDelegationToken("yarn"));
    assertRefused("only admins", () -> ((SafeMode) fs).setSafeMode(SafeModeAction.ENTER));
    assertFalse(((SafeMode) fs).setSafeMode(SafeModeAction.GET));
  }

  private static void assertActsAsAlice(FileSystem fs) throws IOException {
    Path file = new Path("/tokens/" + fs.getScheme());
    try (var out = fs.create(file)) {
      out.writeUTF("hello");
    }
    try (var in = fs.open(file)) {
      assertEquals("hello", in.readUTF());
    }
    assertEquals("alice", fs.getFileStatus(file).getOwner());
  }

  private static void assertRefused(String why, Executable attempt) {
    String told = StringUtils.stringifyException(assertThrows(IOException.class, attempt));
    assertTrue(told.contains(why), told);
  }

  /** A user who shares no connection with any other. */
  private static UserGroupInformation user(String name, Token<?>... tokens) {
    UserGroupInformation user = UserGroupInformation.createRemoteUser(name);
    for (Token<?> token : tokens) {
      user.addToken(token);
    }
    return user;
  }

  private static <T> T as(UserGroupInformation user, PrivilegedExceptionAction<T> action) throws Exception {
    return user.doAs(action);
  }

  private FileSystem connect(String scheme, UserGroupInformation user) throws Exception {
    String address = System.getenv(scheme.equals("hdfs") ? "OZONE_HDFS_URI" : "OZONE_WEBHDFS_ENDPOINT");
    return as(user, () -> FileSystem.get(URI.create(address.replace("http:", "webhdfs:")), conf));
  }

  private void cancel(UserGroupInformation user, Token<?> token) throws Exception {
    as(user, () -> {
      token.cancel(conf);
      return null;
    });
  }
}
