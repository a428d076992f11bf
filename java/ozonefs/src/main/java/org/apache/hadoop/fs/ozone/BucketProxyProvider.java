package org.apache.hadoop.fs.ozone;

import java.io.IOException;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.net.InetSocketAddress;
import java.net.URI;
import java.util.Arrays;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.BatchedRemoteIterator.BatchedEntries;
import org.apache.hadoop.fs.BatchedRemoteIterator.BatchedListEntries;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.hdfs.protocol.OpenFileEntry;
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
 *
 * <p>The provider also supplies the tokens of a service ID. Without a bucket, it changes no path.
 */
public class BucketProxyProvider<T> extends IPFailoverProxyProvider<T> {
  /** The setting that names the bucket: {@code /VOLUME/BUCKET}. */
  static final String BUCKET = "fs.o3fs.bucket";
  /** The setting that names the directory at which the bucket appears. The default is the root. */
  static final String MOUNT_POINT = "fs.o3fs.mount.point";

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
      return below(conf, address, user, protocol, all.createProxy(conf, address, protocol, user, retries, fellBack));
    }

    @Override
    public T createProxy(Configuration conf, InetSocketAddress address, Class<T> protocol, UserGroupInformation user, boolean retries)
        throws IOException {
      return below(conf, address, user, protocol, all.createProxy(conf, address, protocol, user, retries));
    }

    private T below(
        Configuration conf, InetSocketAddress address, UserGroupInformation user, Class<T> protocol, T proxy) {
      Below handler = new Below(proxy, conf, new ServiceTokens(conf, address, user));
      return protocol.cast(Proxy.newProxyInstance(protocol.getClassLoader(), new Class<?>[] {protocol}, handler));
    }
  }

  private static final class Below implements RpcInvocationHandler {
    private final Object all;
    private final String bucket;
    private final String mountPoint;
    private final ServiceTokens tokens;

    Below(Object all, Configuration conf, ServiceTokens tokens) {
      this.all = all;
      this.bucket = conf.get(BUCKET, "");
      this.mountPoint = conf.get(MOUNT_POINT, "");
      this.tokens = tokens;
    }

    @Override
    public Object invoke(Object proxy, Method method, Object[] arguments) throws Throwable {
      tokens.refresh();
      Object[] mapped = arguments == null ? new Object[0] : arguments.clone();
      for (int at = 0; at < mapped.length; at++) {
        mapped[at] = map(mapped[at]);
      }
      try {
        Object answer = method.invoke(all, mapped);
        return arguments == null || Arrays.equals(arguments, mapped) ? answer : unmap(answer);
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
      if (!(argument instanceof String)) {
        return argument;
      }
      String path = (String) argument;
      boolean isMounted = isWithin(path, mountPoint) && !path.startsWith("/.reserved/.inodes/");
      return isMounted ? bucket + path.substring(mountPoint.length()) : path;
    }

    /** Converts the paths in a response back. The gateway may name the bucket by either of its paths. */
    private Object unmap(Object answer) {
      if (answer instanceof String) {
        for (String root : Arrays.asList(bucket, bucket.replace(RootedOzoneFileSystem.ALL_VOLUMES, ""))) {
          if (isWithin((String) answer, root)) {
            String path = mountPoint + ((String) answer).substring(root.length());
            return path.isEmpty() ? "/" : path;
          }
        }
      } else if (answer instanceof Path) {
        return new Path((String) unmap(answer.toString()));
      } else if (answer instanceof OpenFileEntry) {
        OpenFileEntry file = (OpenFileEntry) answer;
        String path = (String) unmap(file.getFilePath());
        return new OpenFileEntry(file.getId(), path, file.getClientName(), file.getClientMachine());
      } else if (answer instanceof BatchedEntries) {
        BatchedEntries<?> page = (BatchedEntries<?>) answer;
        Object[] entries = new Object[page.size()];
        Arrays.setAll(entries, index -> unmap(page.get(index)));
        return new BatchedListEntries<>(Arrays.asList(entries), page.hasMore());
      }
      return answer;
    }

    private static boolean isWithin(String path, String directory) {
      return !path.isEmpty() && (path + "/").startsWith(directory + "/");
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
