package org.apache.hadoop.fs.ozone;

import java.io.IOException;
import java.net.InetSocketAddress;
import org.apache.hadoop.classification.InterfaceAudience;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.hdfs.security.token.delegation.DelegationTokenIdentifier;
import org.apache.hadoop.io.Text;
import org.apache.hadoop.security.SecurityUtil;
import org.apache.hadoop.security.UserGroupInformation;
import org.apache.hadoop.security.token.Token;
import org.apache.hadoop.security.token.TokenRenewer;

/**
 * Handles the delegation tokens of a service ID.
 *
 * <p>Hadoop selects a token's renewer by the token's kind, and HDFS's renewer knows no service IDs. These tokens
 * therefore have a kind of their own, and are converted to HDFS's kind for use.
 */
@InterfaceAudience.Private
public final class ServiceTokens {
  /** The setting that passes the service ID to the proxy provider. */
  static final String SERVICE_ID = "fs.ofs.token.service.id";

  private static final Text KIND = new Text("O3_DELEGATION_TOKEN");
  /** A token for a name service has this prefix too, as does one from {@code ozone sh token get}. */
  private static final String PREFIX = "ha-hdfs:";

  private final String serviceId;
  private final InetSocketAddress gateway;
  private final UserGroupInformation user;
  private Token<?> installed;

  ServiceTokens(Configuration conf, InetSocketAddress gateway, UserGroupInformation user) {
    this.serviceId = conf.get(SERVICE_ID);
    this.gateway = gateway;
    this.user = user;
  }

  /** Returns the service under which jobs store the token. */
  static Text service(String serviceId) {
    return new Text(PREFIX + serviceId);
  }

  /** Converts a token that a gateway has issued to the form that jobs store. */
  static Token<DelegationTokenIdentifier> export(Token<?> issued, String serviceId) {
    return new Token<>(issued.getIdentifier(), issued.getPassword(), KIND, service(serviceId));
  }

  /**
   * Lets Hadoop RPC find the user's token under the gateway's address. This runs before each call, because Spark
   * replaces the tokens of a running job.
   */
  synchronized void refresh() {
    if (serviceId == null || gateway.isUnresolved()) {
      return;
    }
    Text service = service(serviceId);
    Token<?> token = user.getTokens().stream().filter(any -> any.getService().equals(service)).findFirst().orElse(null);
    if (token != null && !token.equals(installed)) {
      Text address = SecurityUtil.buildTokenService(gateway);
      // A private copy is not passed on to other jobs.
      user.addToken(service("//" + address), toHdfs(token, address).privateClone(address));
      installed = token;
    }
  }

  private static Token<?> toHdfs(Token<?> token, Text service) {
    Text kind = DelegationTokenIdentifier.HDFS_DELEGATION_KIND;
    return new Token<>(token.getIdentifier(), token.getPassword(), kind, service);
  }

  /** Lets YARN and Spark read a token's renewer and dates. */
  public static final class Identifier extends DelegationTokenIdentifier {
    @Override
    public Text getKind() {
      return KIND;
    }
  }

  /** Renews and cancels a token at any gateway of its service ID. */
  public static final class Renewer extends TokenRenewer {
    @Override
    public boolean handleKind(Text kind) {
      return KIND.equals(kind);
    }

    @Override
    public boolean isManaged(Token<?> token) {
      return true;
    }

    @Override
    public long renew(Token<?> token, Configuration conf) throws IOException, InterruptedException {
      Gateways gateways = gatewaysOf(token, conf);
      return toHdfs(token, service(gateways.uri.getHost())).renew(gateways.conf);
    }

    @Override
    public void cancel(Token<?> token, Configuration conf) throws IOException, InterruptedException {
      Gateways gateways = gatewaysOf(token, conf);
      toHdfs(token, service(gateways.uri.getHost())).cancel(gateways.conf);
    }

    private static Gateways gatewaysOf(Token<?> token, Configuration conf) throws IOException {
      String id = token.getService().toString().replaceFirst("^" + PREFIX, "");
      Gateways gateways = new Gateways(id, conf);
      if (!gateways.isService()) {
        throw new IOException("Cannot renew or cancel the token: ozone.om.service.ids does not list `" + id + "`");
      }
      return gateways;
    }
  }
}
