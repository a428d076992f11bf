package o3.differential;

import static org.apache.hadoop.fs.XAttrSetFlag.CREATE;
import static org.apache.hadoop.fs.XAttrSetFlag.REPLACE;

import java.util.Arrays;
import java.util.EnumSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.TreeSet;
import org.apache.hadoop.fs.XAttrSetFlag;
import org.apache.hadoop.fs.permission.AclEntry;
import org.apache.hadoop.fs.permission.AclStatus;
import org.apache.hadoop.fs.permission.FsPermission;

/** The operations on permissions, owners, times, ACLs and extended attributes. */
record Attributes(Generator g) {
  private static final List<String> ACL_KEYS =
      List.of("user:", "user:bob", "user:carol", "group:", "group:staff", "mask:", "other:");
  private static final List<String> XATTRS = List.of("user.a", "user.a", "user.A", "user.b c", "system.a", "trusted.a");

  void register() {
    g.add(8, this::setPermission);
    g.add(3, this::setOwner);
    g.add(3, this::setTimes);
    g.add(6, this::changeAcl);
    g.add(2, this::getAclStatus);
    g.add(4, this::setXAttr);
    g.add(1, this::removeXAttr);
    g.add(3, this::getXAttrs);
  }

  private Step setPermission() {
    String path = g.any();
    FsPermission permission = Changes.permission(g);
    return g.change("setPermission", List.of(path), permission,
        (c, out) -> c.fs().setPermission(c.path(path), permission));
  }

  private Step setOwner() {
    String path = g.any();
    String owner = g.pick(Arrays.asList("alice", "carol", null));
    String group = g.pick(Arrays.asList("staff", "wheel", null));
    return g.change("setOwner", List.of(path), owner + ":" + group,
        (c, out) -> c.fs().setOwner(c.path(path), owner, group));
  }

  private Step setTimes() {
    String path = g.any();
    List<Long> times = List.of(-1L, -1L, 0L, 1L + g.below(1000), Session.EXPLICIT_TIME_MAX - 1 - g.below(1000));
    long modified = g.pick(times);
    long accessed = g.pick(times);
    return g.change("setTimes", List.of(path), modified + " " + accessed,
        (c, out) -> c.fs().setTimes(c.path(path), modified, accessed));
  }

  /** Returns entries that are all different, because HDFS does not define which of two equal entries wins. */
  private String aclSpec(boolean withPermissions, List<String> required) {
    Set<String> keys = new LinkedHashSet<>(required);
    do {
      keys.add((g.chance(35) ? "default:" : "") + g.pick(ACL_KEYS));
    } while (g.chance(50));
    return String.join(",", keys.stream()
        .map(key -> withPermissions ? key + ":" + g.pick(List.of("rwx", "rw-", "r-x", "r--", "---")) : key)
        .toList());
  }

  private Step changeAcl() {
    String path = g.chance(50) ? g.directory() : g.any();
    List<String> paths = List.of(path);
    int choice = g.below(10);
    if (choice < 4) {
      String spec = aclSpec(true, List.of());
      return g.change("modifyAclEntries", paths, spec,
          (c, out) -> c.fs().modifyAclEntries(c.path(path), AclEntry.parseAclSpec(spec, true)));
    } else if (choice < 6) {
      String spec = aclSpec(true, g.chance(70) ? List.of("user:", "group:", "other:") : List.of());
      return g.change("setAcl", paths, spec,
          (c, out) -> c.fs().setAcl(c.path(path), AclEntry.parseAclSpec(spec, true)));
    } else if (choice < 8) {
      String spec = aclSpec(false, List.of());
      return g.change("removeAclEntries", paths, spec,
          (c, out) -> c.fs().removeAclEntries(c.path(path), AclEntry.parseAclSpec(spec, false)));
    } else if (choice < 9) {
      return g.change("removeDefaultAcl", paths, "", (c, out) -> c.fs().removeDefaultAcl(c.path(path)));
    }
    return g.change("removeAcl", paths, "", (c, out) -> c.fs().removeAcl(c.path(path)));
  }

  private Step getAclStatus() {
    String path = g.any();
    return g.query("getAclStatus", List.of(path), "", (c, out) -> {
      AclStatus status = c.fs().getAclStatus(c.path(path));
      out.put(path, "acl", status.getEntries());
      out.put(path, "owner", status.getOwner());
      out.put(path, "group", status.getGroup());
      out.put(path, "stickyBit", status.isStickyBit());
      out.put(path, "permission", status.getPermission());
    });
  }

  private Step setXAttr() {
    String path = g.any();
    String name = g.pick(XATTRS);
    byte[] value = g.pick(Arrays.asList(null, new byte[0], new byte[] {'v'}, new byte[] {0, '"', (byte) 0xff}));
    EnumSet<XAttrSetFlag> flags =
        g.pick(List.of(EnumSet.of(CREATE), EnumSet.of(REPLACE), EnumSet.of(CREATE, REPLACE)));
    return g.change("setXAttr", List.of(path), name + "=" + Arrays.toString(value) + " " + flags,
        (c, out) -> c.fs().setXAttr(c.path(path), name, value, flags));
  }

  private Step removeXAttr() {
    String path = g.any();
    String name = g.pick(XATTRS);
    return g.change("removeXAttr", List.of(path), name, (c, out) -> c.fs().removeXAttr(c.path(path), name));
  }

  private Step getXAttrs() {
    String path = g.any();
    String name = g.pick(XATTRS);
    return g.pick(List.of(
        g.query("getXAttr", List.of(path), name,
            (c, out) -> out.result(Arrays.toString(c.fs().getXAttr(c.path(path), name)))),
        g.query("getXAttrs", List.of(path), "", (c, out) -> out.xattrs(path, c.fs().getXAttrs(c.path(path)))),
        g.query("listXAttrs", List.of(path), "",
            (c, out) -> out.result(new TreeSet<>(c.fs().listXAttrs(c.path(path)))))));
  }
}
