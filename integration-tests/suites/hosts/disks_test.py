"""Hosts with `cluster.disks`, whose disks are tmpfs mounts that fail, return, and are added and removed."""

import json
import re
from urllib.error import HTTPError

import pytest

from harness.host import HTTP
from harness.objects import Objects
from harness.package import SETTINGS
from harness.wait import wait_for

pytestmark = pytest.mark.soak

TIMERS = {
    "OZONE__SCM__HEARTBEAT": "500ms",
    "OZONE__SCM__REPLICATION_INTERVAL": "1s",
    "OZONE__S3__CLIENT__EXCLUDE_FOR": "1s",
}
SIZES = [100, 30_000, 2_000_000]
TIMEOUT = 180


def paths(*numbers):
    return [f"/data{number}/ozone" for number in numbers]


def install(site, name, disks):
    """Returns a host with that many empty disks, on which the package has not created a directory."""
    host = site.add_host(name, "current.deb", None, TIMERS)
    host.shell("rmdir /data1/ozone /data2/ozone")
    for number in range(3, disks + 1):
        host.insert_disk(f"/data{number}")
    return host


def start(host):
    host.shell("systemctl start ozone")
    host.wait_until_ready()


def create(site, disks, listed=None):
    host = install(site, "h1", disks)
    said = host.attempt(f"init --disks {','.join(listed or paths(*range(1, disks + 1)))}")
    assert said.returncode == 0, said.stderr
    start(host)
    return host, said.stdout + said.stderr


def fill(host):
    objects = Objects.create(host.s3(host.access_key()))
    write(objects)
    return objects


def write(objects):
    for size in SIZES:
        objects.put(size=size)
    objects.put(size=SIZES[1], ServerSideEncryption="AES256")
    objects.check()


def capacity(host):
    return json.loads(host.attempt("admin status --json").stdout)["capacity"]


def list_disks(host, listed):
    host.config.write_text(re.sub(r"(?m)^disks = .*$", f"disks = {json.dumps(listed)}", host.config.read_text()))


def disks(host, name="h1"):
    listed = host.attempt(f"admin datanode disk list {name} --json")
    return {disk["path"]: disk["state"] for disk in json.loads(listed.stdout)} if listed.returncode == 0 else {}


def wait_for_disks(host, expected, name="h1"):
    wait_for("the disks have their states", lambda: disks(host, name), TIMEOUT, expected)


def healthy(*numbers):
    return dict.fromkeys(paths(*numbers), "HEALTHY")


def pull(host, number):
    """Unmounts a disk, and keeps it at /pulledN."""
    host.shell(f"mkdir -p /pulled{number} && mount --bind /data{number} /pulled{number} && umount --lazy /data{number}")


def members(host):
    return {member["id"] for role in ("om", "scm") for member in host.json(f"admin {role} roles")["members"]}


def replace(host, number):
    host.insert_disk(f"/data{number}")
    host.shell(f"install -d -o ozone -g ozone /data{number}/ozone")
    before = members(host)
    host.run(f"admin datanode disk replace h1 /data{number}/ozone --yes")
    # The first three disks have the metadata. Their members count as healthy for a moment after they have stopped.
    if number <= 3:
        wait_for("both groups have a new member", lambda: len(members(host) - before), TIMEOUT, 2)
    host.wait_for_voters(3, TIMEOUT)
    host.wait_until_ready()


def wait_until_repaired(host):
    wait_for("fsck finds every replica", lambda: host.attempt("admin fsck").returncode, TIMEOUT, 0)
    wait_for("the status has no problem with data", lambda: problems(host), TIMEOUT, [])


def problems(host):
    found = json.loads(host.attempt("admin status --json").stdout)["problems"]
    return [problem["code"] for problem in found if problem["code"].startswith(("CONTAINERS", "DISK", "VOLUME"))]


@pytest.mark.parametrize("count", [2, 3, 6])
def test_each_disk_in_turn_fails_and_is_replaced(site, count):
    host, said = create(site, count)
    replication = {2: "RATIS/TWO", 3: "RATIS/THREE", 6: "rs-3-2"}[count]
    assert replication in said and "survive the loss of any one disk" in said
    objects, numbers = fill(host), range(1, count + 1)
    for number in sorted({1, 2, count}):
        pull(host, number)
        wait_for_disks(host, healthy(*numbers) | {f"/data{number}/ozone": "FAILED"})
        if count == 2:
            assert "takes no writes until that is replaced" in said
            objects.check()
        else:
            write(objects)
        assert f"its disk `/data{number}/ozone` has failed" in host.run("health --wait 1min")
        assert not host.shell(f"ls -A /data{number}")
        replace(host, number)
        wait_until_repaired(host)
    write(objects)


def test_a_restart_with_a_reordered_list_and_without_the_first_disk_changes_nothing(site):
    host, _ = create(site, 4)
    objects, before = fill(host), host.json("admin datanode list")
    host.shell("systemctl stop ozone")
    pull(host, 1)
    list_disks(host, paths(4, 3, 2, 1))
    start(host)
    wait_for_disks(host, healthy(2, 3, 4) | {"/data1/ozone": "FAILED"})
    write(objects)
    assert "has failed or is not mounted" in host.attempt("config check").stderr
    assert not host.shell("ls -A /data1")
    # Another machine knows only the host's name.
    assert "kept" in host.run("sh bucket list /s3v --om h1:9862")
    wait_for("the other disks have all replicas", lambda: "CONTAINERS" not in "".join(problems(host)), TIMEOUT)
    host.shell("mount --bind /pulled1 /data1")
    wait_for_disks(host, healthy(1, 2, 3, 4))
    host.wait_for_voters(3, TIMEOUT)
    identities = [sorted(node["id"] for node in nodes) for nodes in (before, host.json("admin datanode list"))]
    assert identities[0] == identities[1]


def test_a_pair_whose_certificate_was_revoked_joins_again_with_its_files(site):
    host, _ = create(site, 3)
    host.wait_for_voters(3, TIMEOUT)
    objects = fill(host)
    host.run("admin cert revoke om2-h1 --yes")
    token = re.search(r"o3join-\S+", host.run("admin token create --role manager"))[0]
    assert "with certificates for om2." in host.run(f"join h1 {token}")
    host.shell("systemctl restart ozone")
    host.wait_until_ready()
    host.wait_for_voters(3, TIMEOUT)
    pull(host, 1)
    wait_for_disks(host, healthy(2, 3) | {"/data1/ozone": "FAILED"})
    write(objects)


def test_two_paths_on_one_device_are_one_disk(site):
    host, said = create(site, 3, [*paths(1, 2, 3), "/data1/second"])
    assert "`/data1/second` and `/data1/ozone` are on one device" in said and "on 3 disks" in said
    wait_for_disks(host, healthy(1, 2, 3) | {"/data1/second": "HEALTHY"})
    usage = host.json("admin datanode usageinfo")
    assert len(usage) == 3 and max(node["capacity"] for node in usage) <= 2 << 30


def test_a_mistake_in_the_list_changes_nothing(site):
    host = install(site, "h1", 2)
    host.shell("ln -s /absent /link")
    mistakes = {"/data1/ozone/": "listed twice", "/link": "link to nothing"}
    mistakes |= dict.fromkeys(["/var/lib/ozone", "/var/lib/ozone/certificates"], "the host's own files")
    for path, cause in mistakes.items():
        host.fails(f"init --disks /data1/ozone,{path}", cause)
        assert not host.shell("find /var/lib/ozone /data1 -mindepth 1")


def test_a_conversion_that_cannot_fit_asks_first_and_leaves_space_for_clients(site):
    host, _ = create(site, 3)
    host.shell("for number in 1 2 3; do mount -o remount,size=1G /data$number; done")
    # A disk that still looks large would get all containers.
    wait_for("the SCM knows the disks' sizes", lambda: capacity(host)["total"] <= 3 << 30, TIMEOUT)
    host.run("sh bucket create /s3v/kept -r ONE -u alice")
    objects = Objects(host.s3(), "kept")
    for _ in range(66):
        objects.put(size=16 << 20)
    host.fails("sh bucket convert /s3v/kept -r THREE", "more, but the cluster has")
    host.run("sh bucket convert /s3v/kept -r THREE --yes")
    wait_for("the copies stop", lambda: "stay free for clients" in host.run("sh bucket info /s3v/kept"), 600)
    write(objects)


def test_a_conversion_asks_first_if_one_small_disk_limits_it(site):
    host, _ = create(site, 3)
    host.run("sh bucket create /s3v/kept -r ONE -u alice")
    objects = Objects(host.s3(), "kept")
    host.shell("for number in 1 2 3; do mount -o remount,size=8G /data$number; done")
    for _ in range(90):
        objects.put(size=16 << 20)
    used = int(host.shell("df --output=used -BM /data3 | tr -dc 0-9"))
    host.shell(f"mount -o remount,size={used + 900}M /data3")
    wait_for("the SCM knows the disk's size", lambda: capacity(host)["usable"]["available"] < 1 << 30, TIMEOUT)
    host.fails("sh bucket convert /s3v/kept -r THREE", "free for RATIS/THREE")


def test_disks_are_added_and_removed_on_any_host(site):
    host, _ = create(site, 3)
    objects = fill(host)
    host.fails("admin datanode disk remove h1 /data3/ozone --yes", "add a host or disks first")
    host.insert_disk("/data4")
    host.shell("install -d -o ozone -g ozone /data4/ozone")
    host.fails("admin datanode disk add h1 /data4/ozone", "add it to `cluster.disks`")
    list_disks(host, paths(1, 2, 3, 4))
    host.shell("systemctl reload ozone")
    wait_for_disks(host, healthy(1, 2, 3, 4))
    assert "REMOVED" in host.run("admin datanode disk remove h1 /data1/ozone --yes")
    host.shell("umount /data1; test -d /data4/ozone/manager/om")
    host.wait_for_voters(3, TIMEOUT)
    assert disks(host) == healthy(2, 3, 4)
    write(objects)

    other = install(site, "h2", 2)
    token = re.search(r"o3join-\S+", host.run("admin token create --role host"))[0]
    other.run(f"join h1 {token} --disks /data1/ozone")
    start(other)
    other.shell("install -d -o ozone -g ozone /data2/ozone")
    list_disks(other, paths(1, 2))
    other.shell("systemctl reload ozone")
    wait_for_disks(host, healthy(1, 2), "h2")
    (added,) = [it["id"] for it in host.json("admin cert list") if ".disk-" in it["id"]]
    host.run(f"admin cert revoke {added.split('.disk-')[0]} --yes")
    assert {it["state"] for it in host.json("admin cert list") if it["id"] == added} == {"REVOKED"}


def test_the_system_disk_is_lost_and_the_admin_forgets_a_disk(site):
    host, _ = create(site, 4)
    objects = fill(host)
    host.shell(f"systemctl stop ozone; rm -r /var/lib/ozone/*; sed -i '/^disks\\|^managers/d' {SETTINGS}")
    pull(host, 4)
    assert "certificates and datanodes back" in host.run(f"init --disks {','.join(paths(3, 1))}")
    start(host)
    wait_for_disks(host, healthy(1, 2, 3) | {"/data4/ozone": "FAILED"})
    write(objects)
    assert not host.shell("ls -A /data4")


def test_a_second_copy_of_a_running_host_is_refused(site):
    original, _ = create(site, 3)
    keys = original.access_key()
    objects = Objects.create(original.s3(keys))
    write(objects)
    listed = ",".join(paths(1, 2, 3))
    other_data = original.attempt(f"init --disks {listed}", OZONE__CLUSTER__DATA="/var/lib/ozone/other")
    assert other_data.returncode and "another server is running" in other_data.stderr, other_data
    original.shell("systemctl stop ozone; tar -cSf /backup/disks.tar /data?/ozone")
    start(original)

    copy = install(site, "h2", 3)
    copy.shell("tar -xf /backup/disks.tar -C /")
    assert "a copy of this host is running as `h1`" in copy.attempt(f"init --disks {listed}").stderr
    objects.check()
    original.shell("systemctl stop ozone")
    copy.run(f"init --disks {listed}")
    start(original)
    copy.fails("server", "a copy of this host is running as `h1`")
    original.shell("systemctl stop ozone")
    start(copy)
    assert copy.s3(keys).list_buckets()["Buckets"]


def test_disks_move_without_a_metadata_disk_and_stay_one_host(site):
    first, _ = create(site, 3)
    keys = first.access_key()
    write(Objects.create(first.s3(keys)))
    first.shell("systemctl stop ozone; tar -cSf /backup/disks.tar /data2/ozone /data3/ozone")
    site.remove_host(first)

    host = install(site, "h2", 3)
    host.shell("tar -xf /backup/disks.tar -C /")
    host.run(f"init --disks {','.join(paths(1, 2, 3))}")
    start(host)
    wait_for_disks(host, healthy(2, 3) | {"/data1/ozone": "FAILED"}, "h2")
    wait_for("the earlier name is gone", lambda: [it["name"] for it in host.json("admin host list")], TIMEOUT, ["h2"])
    assert "h1" not in host.attempt("admin status").stdout
    host.shell("install -d -o ozone -g ozone /data1/ozone")
    host.run("admin datanode disk replace h2 /data1/ozone --yes")
    host.wait_for_voters(3, TIMEOUT)
    wait_until_repaired(host)


def test_a_disk_that_is_late_after_a_reinstallation_counts_as_current_also_after_a_restart(site):
    host, _ = create(site, 3)
    objects = fill(host)
    host.shell("systemctl stop ozone; rm -r /var/lib/ozone/*")
    pull(host, 3)
    host.run("init")
    start(host)
    wait_for("the datanode is flagged", lambda: "h1:21003" in host.attempt("admin rollback status").stdout, TIMEOUT)
    wait_for("it has marks", host.machine.path("/var/lib/ozone/datanode3/MARKS").exists, TIMEOUT)
    host.shell("systemctl stop ozone; mount --bind /pulled3 /data3")
    start(host)
    wait_for("no datanode is flagged", lambda: host.json("admin rollback status")["datanodes"], TIMEOUT, [])
    objects.check()


def test_disks_return_to_a_system_disk_that_has_missed_a_replacement(site):
    host, _ = create(site, 4)
    objects = fill(host)
    host.shell("systemctl stop ozone; cp -a /var/lib/ozone /backup/system")
    start(host)
    pull(host, 4)
    wait_for_disks(host, healthy(1, 2, 3) | {"/data4/ozone": "FAILED"})
    replace(host, 4)
    write(objects)
    host.shell("systemctl stop ozone; rm -r /var/lib/ozone/*; cp -a /backup/system/* /var/lib/ozone")
    host.shell("chown -R 4321 /data?/ozone; systemctl start ozone")
    wait_for("health names the cause", lambda: "belongs to another user" in host.attempt("health").stdout, TIMEOUT)
    assert "`/data4/ozone` belongs to the server's user again" in host.run("init")
    host.wait_until_ready()
    wait_for_disks(host, healthy(1, 2, 3, 4))
    write(objects)
    host.fails("init", "already belongs to a cluster")


def test_writes_resume_after_two_metadata_disks_have_filled_up(site):
    host = install(site, "h1", 4)
    host.configure("scm", 'dead_after = "20s"')
    host.run(f"init --disks {','.join(paths(1, 2, 3, 4))}")
    start(host)
    host.wait_for_voters(3, TIMEOUT)
    objects = fill(host)

    def fill_up(number):
        used = int(host.shell(f"df --output=used -BM /data{number} | tr -dc 0-9"))
        host.shell(f"mount -o remount,size={used + 8}M /data{number}")

    def probe():
        try:
            with HTTP.open(f"http://{host.address}:9878/minio/health/cluster", timeout=30) as response:
                return response.status
        except HTTPError as error:
            return error.code

    for number in (4, 1, 2):
        fill_up(number)
    wait_for("the status says so", lambda: "accepts only reads" in host.attempt("admin status").stdout, TIMEOUT)
    wait_for("the probe fails", probe, TIMEOUT, 503)
    host.shell("mount -o remount,size=2G /data4")
    wait_for("the metadata has moved", lambda: host.shell("ls -d /data4/ozone/*").count("manager"), TIMEOUT, 1)
    wait_for("the probe succeeds", probe, TIMEOUT, 200)
    write(objects)


def test_a_reserve_that_fits_no_disk_is_refused_and_a_disk_without_inodes_counts_as_full(site):
    host, _ = create(site, 3)
    host.wait_for_voters(3, TIMEOUT)
    host.fails("config check", "om.disk_reserve: must be at most 1GiB", OZONE__OM__DISK_RESERVE="2GiB")
    used = int(host.shell("df --output=iused /data2 | tr -dc 0-9"))
    host.shell(f"mount -o remount,nr_inodes={used + 2000} /data2; mkdir /data2/other")
    host.shell("cd /data2/other; seq $(($(df --output=iavail . | tr -dc 0-9) - 10)) | xargs touch")

    def is_named():
        return "/data2/ozone/manager" in host.attempt("admin status").stdout

    wait_for("the status names the disk", is_named, TIMEOUT)
    host.shell("rm -r /data2/other")
    wait_for("the status forgets it", is_named, TIMEOUT, False)


def test_a_standalone_server_gets_disks_later(site):
    host = install(site, "h1", 2)
    host.spawn("server --standalone")
    host.wait_until_ready()
    objects = fill(host)
    host.stop("server")
    host.spawn(f"server --standalone --disks {','.join(paths(1, 2))}")
    host.wait_until_ready()
    host.wait_for_voters(3, TIMEOUT)
    assert len(host.json("admin datanode list")) == 3
    write(objects)
    host.stop("server")


def test_twelve_disks_idle_in_400_mib(site):
    host, _ = create(site, 12)
    fill(host)
    host.shell("systemctl restart ozone")
    host.wait_until_ready()
    # The program's code is left out, because a test's build is several times as large as a release.
    rollups = host.shell("for pid in $(ps -C ozone -o pid=); do cat /proc/$pid/smaps_rollup; done")
    used = sum(int(size) for size in re.findall(r"Pss_(?:Anon|Shmem): +(\d+) kB", rollups)) >> 10
    total = sum(int(size) for size in re.findall(r"Pss: +(\d+) kB", rollups)) >> 10
    print(f"{used} MiB of data, and {total} MiB with the program")
    assert used < 350


def test_an_ordinary_host_counts_a_device_once_and_remembers_its_disks_after_a_reinstallation(site):
    host = site.add_host("h1", "current.deb", None, TIMERS)
    host.configure("datanode", 'volumes = ["/data1/ozone"]')
    assert "RATIS/ONE, so the loss of a disk loses data" in host.run("init --managers h1")
    start(host)
    objects = fill(host)
    host.shell("install -d -o ozone -g ozone /data2/second")
    host.run("admin datanode disk add h1 /data2/ozone")
    assert "both count as one disk" in host.run("admin datanode disk add h1 /data2/second")

    def capacity_in_gib():
        return [round(node["capacity"] / (1 << 30)) for node in host.json("admin datanode usageinfo")]

    wait_for("the datanode reports both devices", capacity_in_gib, TIMEOUT, [4])
    wait_for("the first disk lists all", lambda: "/data2/second" in host.shell("cat /data1/ozone/DISKS"), TIMEOUT)
    host.shell("systemctl stop ozone; rm -r /var/lib/ozone/datanode; umount /data2")
    start(host)
    wait_for_disks(host, healthy(1) | {"/data2/ozone": "FAILED", "/data2/second": "FAILED"})
    objects.check()


def test_appends_work_in_the_erasure_coded_default_while_a_disk_is_lost(site):
    host, _ = create(site, 6)
    host.run("sh bucket create /s3v/files --layout FILE_SYSTEM_OPTIMIZED")
    host.shell("head -c 3M /dev/urandom >/tmp/part; ozone fs -put /tmp/part /s3v/files/log")
    pull(host, 1)
    wait_for_disks(host, healthy(2, 3, 4, 5, 6) | {"/data1/ozone": "FAILED"})
    host.shell("ozone fs -appendToFile /tmp/part /s3v/files/log")
    assert host.shell("ozone fs -cat /s3v/files/log | md5sum") == host.shell("cat /tmp/part /tmp/part | md5sum")
