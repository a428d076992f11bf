package org.apache.hadoop.fs.ozone;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.net.URI;
import java.net.URISyntaxException;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Scanner;
import java.util.Set;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.net.NetUtils;
import org.apache.hadoop.security.SecurityUtil;
import org.apache.hadoop.util.StringUtils;

/**
 * The filesystem gateways that the authority of a URI names, with the settings that HDFS's client needs to reach them.
 *
 * <p>Apache Ozone's settings and URIs name OMs. Each OM's address stands for the gateway on the same host.
 */
final class Gateways {
  private static final String PORT = "fs.ofs.gateway.port";
  private static final String SERVICE_IDS = "ozone.om.service.ids";
  private static final String OM_ADDRESS = "ozone.om.address";
  private static final String PRINCIPAL = "dfs.namenode.kerberos.principal";
  private static final String PROVIDER = "dfs.client.failover.proxy.provider.";
  private static final int DEFAULT_OM_PORT = 9862;
  private static final int PROBE_TIMEOUT_MS = 2000;

  /** A private copy of the caller's configuration and of {@code ozone-site.xml}. */
  final Configuration conf;
  /** The {@code hdfs://} URI of a gateway or of a name service. */
  final URI uri;
  /** The service ID from which the name service in {@link #conf} was derived, or null. */
  final String serviceId;
  /** The gateways' addresses. This is empty for a name service that the site has defined itself. */
  private final List<InetSocketAddress> addresses = new ArrayList<>();

  /** Resolves a name service, a service ID or {@code HOST[:PORT]}, in that order. */
  Gateways(String authority, Configuration original) throws IOException {
    conf = OzoneSite.addTo(original);
    boolean isNameService = conf.get("dfs.ha.namenodes." + authority.replaceFirst(":\\d+$", "")) != null;
    serviceId = !isNameService && conf.getTrimmedStringCollection(SERVICE_IDS).contains(authority) ? authority : null;
    if (isNameService) {
      uri = parse(authority);
    } else {
      uri = serviceId != null ? defineNameService(authority) : findGateway(parse(authority));
      acceptOmPrincipal();
    }
  }

  /** Returns the authority to use for a URI that names no cluster. */
  static String defaultAuthority(URI name, Configuration original) throws IOException {
    Configuration conf = OzoneSite.addTo(original);
    String[] ids = conf.getTrimmedStrings(SERVICE_IDS);
    String address = conf.getTrimmed(OM_ADDRESS, "");
    if (ids.length > 1 || ids.length == 0 && address.isEmpty()) {
      throw new IOException("Incomplete address: " + name + "; o3fs://BUCKET.VOLUME.HOST/PATH is needed, unless "
          + SERVICE_IDS + " or " + OM_ADDRESS + " names exactly one cluster");
    }
    return ids.length == 1 ? ids[0] : address;
  }

  /** Returns whether {@link #uri} is a name service instead of a host. */
  boolean isService() {
    return serviceId != null || addresses.isEmpty();
  }

  /** Makes {@code bucket} appear at {@code mountPoint}, which is empty for the root. */
  void mount(String bucket, String mountPoint) {
    conf.set(BucketProxyProvider.BUCKET, bucket);
    conf.set(BucketProxyProvider.MOUNT_POINT, mountPoint);
    Class<?> provider = isService() ? BucketProxyProvider.OfService.class : BucketProxyProvider.class;
    conf.set(PROVIDER + uri.getHost(), provider.getName());
  }

  private URI defineNameService(String id) throws IOException {
    // Unlike a service ID, a name service must be a valid host name.
    String name = id.replace('_', '-');
    String nodes = required("ozone.om.nodes." + id);
    for (String node : StringUtils.getTrimmedStringCollection(nodes)) {
      String host = parse(required(OM_ADDRESS + "." + id + "." + node)).getHost();
      conf.set("dfs.namenode.rpc-address." + name + "." + node, host + ":" + gatewayPort());
      addresses.add(NetUtils.createSocketAddrForHost(host, gatewayPort()));
    }
    conf.set("dfs.nameservices", name);
    conf.set("dfs.ha.namenodes." + name, nodes);
    conf.set(PROVIDER + name, BucketProxyProvider.OfService.class.getName());
    conf.set(ServiceTokens.SERVICE_ID, id);
    // Every gateway is active, so spread the clients over them.
    conf.setIfUnset("dfs.client.failover.random.order", "true");
    return parse(name);
  }

  private URI findGateway(URI named) throws IOException {
    String host = named.getHost();
    int port = named.getPort();
    // A site may have bound a gateway to the port of its former OM, in order to keep its URIs.
    if (port == -1 || isOmPort(port) && (isListening(host, gatewayPort()) || !isGateway(host, port))) {
      port = gatewayPort();
    }
    addresses.add(NetUtils.createSocketAddrForHost(host, port));
    return parse(host + ":" + port);
  }

  private boolean isOmPort(int port) throws IOException {
    Collection<String> oms = conf.getPropsWithPrefix(OM_ADDRESS).values();
    return port != gatewayPort()
        && (port == DEFAULT_OM_PORT || oms.stream().anyMatch(om -> om.trim().endsWith(":" + port)));
  }

  private boolean isListening(String host, int port) {
    try (Socket socket = NetUtils.getDefaultSocketFactory(conf).createSocket()) {
      socket.connect(NetUtils.createSocketAddrForHost(host, port), PROBE_TIMEOUT_MS);
      return true;
    } catch (IOException unreachable) {
      return false;
    }
  }

  /** A Hadoop RPC port answers an HTTP request with an explanation, without authentication. An OM does not. */
  private boolean isGateway(String host, int port) {
    try (Socket socket = NetUtils.getDefaultSocketFactory(conf).createSocket()) {
      socket.connect(NetUtils.createSocketAddrForHost(host, port), PROBE_TIMEOUT_MS);
      socket.setSoTimeout(PROBE_TIMEOUT_MS);
      socket.getOutputStream().write("GET / HTTP/1.0\r\n\r\n".getBytes(StandardCharsets.US_ASCII));
      return new Scanner(socket.getInputStream(), "US-ASCII").findWithinHorizon("Hadoop", 1024) != null;
    } catch (IOException unreachable) {
      return false;
    }
  }

  /** Accepts the OM's principal in addition to the NameNode's, which may belong to O3 or to the site's HDFS. */
  private void acceptOmPrincipal() throws IOException {
    String om = conf.getTrimmed("ozone.om.kerberos.principal", "");
    if (om.isEmpty()) {
      return;
    }
    // As in Hadoop, a pattern replaces the NameNode's principal.
    String pattern = conf.getTrimmed(PRINCIPAL + ".pattern", "");
    String nameNode = pattern.isEmpty() ? conf.getTrimmed(PRINCIPAL, om) : pattern;
    Set<String> accepted = new LinkedHashSet<>();
    for (InetSocketAddress address : addresses) {
      for (String principal : Arrays.asList(om, nameNode)) {
        accepted.add(address.isUnresolved()
            ? SecurityUtil.getServerPrincipal(principal, address.getHostName())
            : SecurityUtil.getServerPrincipal(principal, address.getAddress()));
      }
    }
    conf.set(PRINCIPAL + ".pattern", "{" + String.join(",", accepted) + "}");
  }

  private int gatewayPort() throws IOException {
    String port = conf.getTrimmed(PORT, String.valueOf(RootedOzoneFileSystem.DEFAULT_PORT));
    if (!port.matches("[1-9]\\d{0,4}") || Integer.parseInt(port) > 65535) {
      throw new IOException("Invalid " + PORT + " `" + port + "`: expected a port number");
    }
    return Integer.parseInt(port);
  }

  private String required(String key) throws IOException {
    String value = conf.getTrimmed(key, "");
    if (value.isEmpty()) {
      throw new IOException("Cannot find the gateways of a service in " + SERVICE_IDS + ": set " + key);
    }
    return value;
  }

  private static URI parse(String authority) throws IOException {
    try {
      return new URI("hdfs://" + authority).parseServerAuthority();
    } catch (URISyntaxException error) {
      throw new IOException("Invalid address `" + authority + "`: expected HOST[:PORT] or a service ID", error);
    }
  }
}
