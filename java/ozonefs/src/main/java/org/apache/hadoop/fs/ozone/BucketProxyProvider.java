package org.apache.hadoop.fs.ozone;

import java.io.IOException;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.net.InetSocketAddress;
import java.net.URI;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.hdfs.server.namenode.ha.ConfiguredFailoverProxyProvider;
import org.apache.hadoop.hdfs.server.namenode.ha.HAProxyFactory;
import org.apache.hadoop.hdfs.server.namenode.ha.IPFailoverProxyProvider;
import org.apache.hadoop.ipc.Client.ConnectionId;
import org.apache.hadoop.ipc.RPC;
import org.apache.hadoop.ipc.RpcInvocationHandler;
import org.apache.hadoop.security.UserGroupInformation;

/**
 * Has HDFS's client see one bucket where the gateway serves all volumes: each path goes out with the bucket's before it. So whatever that client can do works, without a method for
 * it here.
 */
public class BucketProxyProvider<T> extends IPFailoverProxyProvider<T> {
  /** The setting that names the bucket: {@code /VOLUME/BUCKET}. */
  static final String BUCKET = "fs.o3fs.bucket";

  /** As Hadoop makes it. */
  public BucketProxyProvider(Configuration conf, URI uri, Class<T> protocol, HAProxyFactory<T> factory) {
    super(conf, uri, protocol, new Factory<>(factory));
  }

  /** The same for a name service, whose gateways are tried in turn. */
  public static class OfService<T> extends ConfiguredFailoverProxyProvider<T> {
    /** As Hadoop makes it. */
    public OfService(Configuration conf, URI uri, Class<T> protocol, HAProxyFactory<T> factory) {
      super(conf, uri, protocol, new Factory<>(factory));
    }
  }

  private static final class Factory<T> implements HAProxyFactory<T> {
    private final HAProxyFactory<T> all;

    Factory(HAProxyFactory<T> all) {
      this.all = all;
    }

    @Override
    public T createProxy(
        Configuration conf, InetSocketAddress address, Class<T> protocol, UserGroupInformation user, boolean retries, AtomicBoolean fellBack)
        throws IOException {
      return below(conf, protocol, all.createProxy(conf, address, protocol, user, retries, fellBack));
    }

    @Override
    public T createProxy(Configuration conf, InetSocketAddress address, Class<T> protocol, UserGroupInformation user, boolean retries)
        throws IOException {
      return below(conf, protocol, all.createProxy(conf, address, protocol, user, retries));
    }

    private T below(Configuration conf, Class<T> protocol, T proxy) {
      Below handler = new Below(proxy, conf.get(BUCKET));
      return protocol.cast(Proxy.newProxyInstance(protocol.getClassLoader(), new Class<?>[] {protocol}, handler));
    }
  }

  private static final class Below implements RpcInvocationHandler {
    private final Object all;
    private final String bucket;

    Below(Object all, String bucket) {
      this.all = all;
      this.bucket = bucket;
    }

    @Override
    public Object invoke(Object proxy, Method method, Object[] arguments) throws Throwable {
      Object[] mapped = arguments == null ? new Object[0] : arguments.clone();
      for (int at = 0; at < mapped.length; at++) {
        mapped[at] = map(mapped[at]);
      }
      try {
        Object answer = method.invoke(all, mapped);
        boolean isPath = answer instanceof String && ((String) answer).startsWith(bucket + "/");
        return isPath ? ((String) answer).substring(bucket.length()) : answer;
      } catch (InvocationTargetException failed) {
        throw failed.getCause();
      }
    }

    /** Of all texts in the protocol only paths begin with a slash. Those below {@code /.reserved/.inodes} name a file by its number, wherever it is. */
    private Object map(Object argument) {
      if (argument instanceof String[]) {
        String[] paths = ((String[]) argument).clone();
        for (int at = 0; at < paths.length; at++) {
          paths[at] = (String) map(paths[at]);
        }
        return paths;
      }
      boolean isPath = argument instanceof String && ((String) argument).startsWith("/");
      return !isPath || ((String) argument).startsWith("/.reserved/.inodes/") ? argument : bucket + argument;
    }

    @Override
    public ConnectionId getConnectionId() {
      return RPC.getConnectionIdForProxy(all);
    }

    @Override
    public void close() throws IOException {
      RPC.stopProxy(all);
    }
  }
}
