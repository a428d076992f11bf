//! Tests the commands for snapshot schedules and restores against a cluster, including their errors and exit codes.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, ChildStderr, Command, Output, Stdio};

use ozone_integration_tests::{Cluster, Options, client, eventually, program, run};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::shell::{assert_fails, json, ok, words};

fn with_input(command: &mut Command, input: &str) -> Output {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    child.wait_with_output().unwrap()
}

fn put(cluster: &Cluster, address: &str, text: &str) {
    let output = with_input(&mut cluster.ozone(&["sh", "key", "put", address, "-"]), text);
    assert!(output.status.success(), "{output:?}");
}

fn cat(cluster: &Cluster, address: &str) -> String {
    run(&mut cluster.ozone(&["sh", "key", "cat", address]))
}

/// Runs a command that must exit with 1, and returns its stdout and stderr.
fn failure(cluster: &Cluster, line: &str) -> (String, String) {
    let Output { status, stdout, stderr } = cluster.ozone(&words(line)).output().unwrap();
    let texts = (String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap());
    assert_eq!(status.code(), Some(1), "{line}: {texts:?}");
    texts
}

/// Returns a command that runs `program_name` with `ozone` on its path.
fn with_path(cluster: &Cluster, program_name: &str) -> Command {
    let mut command = client(cluster, program_name);
    let directory = program().parent().unwrap().display();
    command.env("PATH", format!("{directory}:{}", std::env::var("PATH").unwrap()));
    command
}

/// Creates `/VOLUME/data` with the snapshot `good`, after which `a` is replaced, `dir/b` deleted and `new` created.
fn damaged_bucket(cluster: &Cluster, volume: &str) {
    ok(cluster, &format!("sh volume create /{volume}"));
    ok(cluster, &format!("sh bucket create /{volume}/data"));
    put(cluster, &format!("/{volume}/data/a"), "old a");
    put(cluster, &format!("/{volume}/data/dir/b"), "old b");
    ok(cluster, &format!("sh snapshot create /{volume}/data good"));
    put(cluster, &format!("/{volume}/data/a"), "bad");
    put(cluster, &format!("/{volume}/data/new"), "new");
    ok(cluster, &format!("fs -rm -skipTrash /{volume}/data/dir/b"));
}

#[test]
fn restore_is_planned_made_listed_and_undone() {
    let cluster = &Cluster::shared();
    damaged_bucket(cluster, "undone");
    let restore = "sh snapshot restore /undone/data --from good";
    let plan = ok(cluster, &format!("{restore} --dry-run"));
    for line in ["replace  ./a\n", "create   ./dir/b\n", "delete   ./new\n", "would be created: 1, replaced: 1, "] {
        assert!(plan.contains(line), "{plan}");
    }
    let plan = json(cluster, &format!("{restore} --dry-run --keep-new"));
    assert_eq!(plan["planned"]["total"], plan["changes"].as_array().unwrap().len());
    assert_eq!([&plan["planned"]["created"], &plan["planned"]["deleted"]], [1, 0], "{plan}");
    assert_eq!(cat(cluster, "/undone/data/a"), "bad");

    let result = json(cluster, restore);
    assert_eq!(
        [&result["state"], &result["snapshot"], &result["skipped"]],
        [&json!("DONE"), &json!("good"), &json!([])]
    );
    assert_eq!((&result["done"], &result["done"]["deleted"]), (&result["planned"], &json!(1)));
    assert_eq!([cat(cluster, "/undone/data/a"), cat(cluster, "/undone/data/dir/b")], ["old a", "old b"]);
    assert_fails(cluster, "sh key info /undone/data/new", 3, "KEY_NOT_FOUND");
    let undo = &json(cluster, "sh snapshot list /undone/data")[0];
    assert_eq!([&undo["name"], &undo["origin"]], [&result["undoSnapshot"], &json!("RESTORE")]);
    assert_eq!(json(cluster, "sh snapshot restores list /undone/data")[0]["id"], result["id"]);
    assert!(ok(cluster, restore).ends_with(" done; nothing changed\n"));
    let cancel = format!("sh snapshot restores cancel /undone/data {}", result["id"]);
    assert!(failure(cluster, &cancel).1.contains("had already ended"));

    let status = ok(cluster, &format!("sh snapshot restores status /undone/data {} --wait", result["id"]));
    let undo = format!("sh snapshot restores undo /undone/data {}", result["id"]);
    assert!(status.ends_with(&format!("  ozone {undo}\n")), "{status}");
    let plan = json(cluster, &format!("{undo} --dry-run"));
    assert_eq!([&plan["undone"], &plan["planned"]["total"]], [&result["id"], &result["done"]["total"]]);
    assert_eq!(cat(cluster, "/undone/data/a"), "old a");
    let text = run(with_path(cluster, "bash").args(["-c", status.lines().last().unwrap()]));
    assert!(text.contains(&format!("/undone/data as before restore {}, as of ", result["id"])), "{text}");
    assert_eq!([cat(cluster, "/undone/data/a"), cat(cluster, "/undone/data/new")], ["bad", "new"]);
    ok(cluster, &format!("sh snapshot delete /undone/data {}", result["undoSnapshot"].as_str().unwrap()));
    assert_fails(cluster, &undo, 1, "its snapshot was deleted");

    // The printed command must work for a name that a shell would split or expand.
    let target = "/undone/data/it's $HOME\n*";
    let text = run(cluster.ozone(&words("sh snapshot restore /undone/data/dir --from good --to")).arg(target));
    assert_eq!(cat(cluster, &format!("{target}/b")), "old b");
    run(with_path(cluster, "bash").args(["-c", text.lines().last().unwrap()]));
    assert!(!ok(cluster, "sh key list /undone/data").contains("HOME"));
}

#[test]
fn restore_into_another_bucket_outlives_its_source() {
    let cluster = &Cluster::shared();
    damaged_bucket(cluster, "across");
    let large = "0123456789abcdef".repeat(1 << 16);
    put(cluster, "/across/data/dir/large", &large);
    ok(cluster, "sh snapshot create /across/data later");
    ok(cluster, "sh bucket create /across/other");
    let whole = "sh snapshot restore /across/data --from good --to /across/other";
    let plan = ok(cluster, &format!("{whole} --dry-run"));
    assert!(plan.starts_with("dry run: /across/data to /across/other from snapshot good"), "{plan}");
    let text = ok(cluster, whole);
    assert_eq!([cat(cluster, "/across/other/a"), cat(cluster, "/across/other/dir/b")], ["old a", "old b"]);
    assert_fails(cluster, whole, 1, "is not empty");
    run(with_path(cluster, "bash").args(["-c", text.lines().last().unwrap()]));
    assert_eq!(ok(cluster, "fs -ls /across/other"), "");

    let result = json(cluster, "sh snapshot restore /across/data/dir --from later --to /across/other/kept");
    assert_eq!([&result["state"], &result["sourceBucket"]], ["DONE", "/across/data"]);
    let list = ok(cluster, "sh snapshot restores list /across/other");
    assert!(list.contains("/across/data/dir/ to ./kept/"), "{list}");
    ok(cluster, "sh snapshot delete /across/data good");
    ok(cluster, "sh snapshot delete /across/data later");
    ok(cluster, "sh bucket delete /across/data --recursive --yes");
    assert!(cat(cluster, "/across/other/kept/large") == large);
}

#[test]
fn bad_restores_are_refused_before_any_change() {
    let cluster = &Cluster::shared();
    damaged_bucket(cluster, "refused");
    for (arguments, code, expected) in [
        ("/refused --from good", 2, "/VOLUME/BUCKET[/PATH]"),
        ("/refused/data", 2, "--from"),
        ("/refused/data --from good --as-of 3pm", 2, "cannot be used with"),
        ("/refused/data/a /refused/other/a --from good", 2, "different buckets"),
        ("/refused/data/a --from good --to /refused/other/a", 3, "BUCKET_NOT_FOUND"),
        ("/refused/data/a --from good --to o3://localhost:1/refused/other/a", 2, "a restore stays in its cluster"),
        ("/refused/data/dir --from good --to /refused/data", 2, "--to needs a path"),
        ("/refused/data/.snapshot/good/a --from good", 2, "without `.snapshot/NAME`"),
        ("/refused/data --as-of 01/02/2027", 2, "is ambiguous"),
        ("/refused/data --as-of 9000-01-01", 2, "is in the future"),
        ("/refused/data --from bad", 3, "SNAPSHOT_NOT_FOUND"),
        ("/refused/data/typo --from good", 3, "KEY_NOT_FOUND"),
        ("/refused/data/a --from good --to /refused/data/new", 1, "new"),
        ("/refused/data --as-of 2020-01-01T10:00+02:00", 3, "as of 2020-01-01 10:00:00 +02:00"),
        ("/refused/data --as-of 2020-01-01 --dry-run", 3, "good"),
    ] {
        assert_fails(cluster, &format!("sh snapshot restore {arguments}"), code, expected);
    }
    ok(cluster, "sh bucket setquota /refused/data --namespace-quota 3");
    let restore = "sh snapshot restore /refused/data --from good --keep-new";
    let (plan, error) = failure(cluster, &format!("{restore} --dry-run"));
    assert!(plan.contains("./dir/b") && error.contains("would be refused") && error.contains("quota"), "{plan}{error}");
    let (result, error) = failure(cluster, &format!("{restore} --json"));
    assert_eq!(serde_json::from_str::<Value>(&result).unwrap()["state"], "FAILED");
    assert!(error.contains("quota"), "{error}");
    assert_eq!(cat(cluster, "/refused/data/a"), "bad");
}

#[test]
fn time_from_a_listing_selects_that_snapshot_or_version() {
    let cluster = &Cluster::shared();
    damaged_bucket(cluster, "timed");
    ok(cluster, "sh snapshot create /timed/data later");
    let list = ok(cluster, "sh snapshot list /timed/data");
    let created = words(list.lines().nth(1).unwrap())[1];
    assert_eq!(json(cluster, &format!("sh snapshot restore /timed/data/a --as-of {created}"))["snapshot"], "good");
    let text =
        run(cluster.ozone(&words("sh snapshot restore /timed/data --as-of now --dry-run")).env("TZ", "Asia/Tokyo"));
    assert_eq!(text.matches(" +09:00 (Asia/Tokyo)").count(), 2, "{text}");

    ok(cluster, "sh bucket create /timed/versions --layout OBS");
    ok(cluster, "sh bucket update /timed/versions --versioning enabled");
    put(cluster, "/timed/versions/log-1", "first");
    let written = json(cluster, "sh key info /timed/versions/log-1")["modificationTime"].as_str().unwrap().to_owned();
    put(cluster, "/timed/versions/log-1", "second");
    let result = json(cluster, &format!("sh snapshot restore /timed/versions/log --prefix --as-of {written}"));
    assert_eq!((&result["snapshot"], cat(cluster, "/timed/versions/log-1").as_str()), (&Value::Null, "first"));
    run(with_path(cluster, "bash").args(["-c", result["undoCommand"].as_str().unwrap()]));
    assert_eq!(cat(cluster, "/timed/versions/log-1"), "second");

    put(cluster, "/timed/versions/listed", "listed");
    let in_tokyo = |arguments: &[&str]| run(cluster.ozone(arguments).env("TZ", "Asia/Tokyo"));
    let line = in_tokyo(&["fs", "-ls", "/timed/versions/listed"]);
    let listed = words(line.lines().last().unwrap())[5..7].join(" ");
    let plan = in_tokyo(&["sh", "snapshot", "restore", "/timed/versions/listed", "--dry-run", "--as-of", &listed]);
    assert!(plan.contains(&format!("as of {listed}.")) && plan.ends_with("nothing to change\n"), "{line}{plan}");
}

#[test]
fn terminal_is_asked_before_keys_are_replaced() {
    let cluster = &Cluster::shared();
    damaged_bucket(cluster, "asked");
    let on_terminal = |path: &str, answer: &str| {
        let line = format!("ozone sh snapshot restore /asked/data/{path} --from good");
        let output = with_input(with_path(cluster, "script").args(["-qec", &line, "/dev/null"]), answer);
        (output.status.code(), String::from_utf8_lossy(&output.stdout).contains("Type `yes`"))
    };
    assert_eq!(on_terminal("dir", ""), (Some(0), false));
    assert_eq!((on_terminal("a", "no\n"), cat(cluster, "/asked/data/a").as_str()), ((Some(1), true), "bad"));
    assert_eq!((on_terminal("a", "yes\n"), cat(cluster, "/asked/data/a").as_str()), ((Some(0), true), "old a"));
}

#[test]
fn keys_that_change_during_the_question_are_skipped() {
    let cluster = &Cluster::shared();
    damaged_bucket(cluster, "confirmed");
    let mut command = with_path(cluster, "script");
    command.args(["-qec", "ozone sh snapshot restore /confirmed/data --from good", "/dev/null"]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut stdout = BufReader::new(child.stdout.take().unwrap());
    let mut question = Vec::new();
    while !question.ends_with(b"to confirm:") {
        assert_ne!(stdout.read_until(b':', &mut question).unwrap(), 0, "{}", String::from_utf8_lossy(&question));
    }
    put(cluster, "/confirmed/data/a", "newer");
    put(cluster, "/confirmed/data/unlisted", "newer");
    child.stdin.as_mut().unwrap().write_all(b"yes\n").unwrap();
    let text = std::io::read_to_string(stdout).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(1), "{text}");
    assert!(text.contains("skipped: replace ./a: ") && text.contains("skipped: delete ./unlisted: "), "{text}");
    let contents = ["a", "unlisted", "dir/b"].map(|key| cat(cluster, &format!("/confirmed/data/{key}")));
    assert_eq!(contents, ["newer", "newer", "old b"]);
    assert_fails(cluster, "sh key info /confirmed/data/new", 3, "KEY_NOT_FOUND");
}

#[test]
fn skipped_keys_are_named_and_fail_the_command() {
    let cluster = &Cluster::shared();
    damaged_bucket(cluster, "skipped");
    ok(cluster, "sh volume addacl /skipped --acls user:bob:a");
    ok(cluster, "sh bucket addacl /skipped/data --acls user:bob:a");
    ok(cluster, "sh snapshot restore /skipped/data --from good");
    ok(cluster, "fs -mkdir /skipped/data/dir/open");
    ok(cluster, "fs -chmod 777 /skipped/data/dir/open");
    ok(cluster, "fs -chmod 755 /skipped/data/dir");
    ok(cluster, "sh snapshot create /skipped/data later");
    ok(cluster, "sh key delete /skipped/data/dir/b");
    let restore = "sh snapshot restore /skipped/data/dir --from later --as bob";
    assert!(failure(cluster, restore).1.contains("PERMISSION_DENIED"), "bob may make none of the changes");
    ok(cluster, "fs -mkdir /skipped/data/dir/open/new");
    let (text, error) = failure(cluster, restore);
    assert!(text.contains("skipped: create ./dir/b: ") && error.contains("is incomplete"), "{text}{error}");
    ok(cluster, "fs -mkdir /skipped/data/dir/open/new");
    let result: Value = serde_json::from_str(&failure(cluster, &format!("{restore} --json")).0).unwrap();
    let skipped = result["skipped"].as_array().unwrap().iter().find(|change| change["path"] == "dir/b").unwrap();
    assert_eq!([&result["state"], &skipped["action"]], ["INCOMPLETE", "CREATE"]);
    assert!(skipped["cause"].is_string(), "{result}");
    let status = format!("sh snapshot restores status /skipped/data {}", result["id"]);
    assert_eq!(json(cluster, &status)["skipped"], result["skipped"]);
    assert!(failure(cluster, &format!("{status} --wait")).1.contains("is incomplete"));
}

/// Starts a restore whose command blocks at its first line, before it polls, until the returned socket is read.
fn blocked_restore(cluster: &Cluster, path: &str) -> (Child, UnixStream) {
    let (reader, mut writer) = UnixStream::pair().unwrap();
    writer.set_nonblocking(true).unwrap();
    let full = std::iter::repeat_with(|| writer.write(&[b' '; 4096])).find_map(Result::err).unwrap();
    assert_eq!(full.kind(), ErrorKind::WouldBlock);
    writer.set_nonblocking(false).unwrap();
    let mut command = cluster.ozone(&["sh", "snapshot", "restore", path, "--from", "good", "--timeout", "5s"]);
    (command.stdin(Stdio::null()).stdout(OwnedFd::from(writer)).stderr(Stdio::piped()).spawn().unwrap(), reader)
}

#[test]
fn waiting_survives_a_restart_and_ctrl_c_leaves_the_restore_running() {
    let mut cluster = Cluster::start(Options::processes());
    damaged_bucket(&cluster, "waits");
    let commands = ["/waits/data/a", "/waits/data/dir"].map(|path| blocked_restore(&cluster, path));
    eventually("both restores have ended", || {
        (ok(&cluster, "sh snapshot restores list /waits/data").matches("DONE").count() == 2).then_some(())
    });
    let role = cluster.roles().into_iter().find(|role| role.name.starts_with("om")).unwrap().name;
    let restart = cluster.kill_role(&role);
    let [patient, interrupted] = commands.map(|(mut child, stdout)| {
        let stdout = std::thread::spawn(|| std::io::read_to_string(stdout).unwrap());
        let mut stderr = BufReader::new(child.stderr.take().unwrap());
        let mut line = String::new();
        stderr.read_line(&mut line).unwrap();
        assert!(line.starts_with("warning: failed to get the progress; retrying"), "{line}");
        (child, stdout, stderr)
    });
    let end = |(mut child, stdout, mut stderr): (Child, std::thread::JoinHandle<String>, BufReader<ChildStderr>)| {
        let mut errors = String::new();
        stderr.read_to_string(&mut errors).unwrap();
        (child.wait().unwrap().code(), stdout.join().unwrap().trim().to_owned(), errors)
    };
    kill_process(Pid::from_child(&interrupted.0), Signal::INT).unwrap();
    let (code, _, notice) = end(interrupted);
    assert!(code == Some(130) && notice.contains("continues in the cluster"), "{code:?} {notice}");
    assert!(notice.contains("ozone sh snapshot restores cancel /waits/data "), "{notice}");

    cluster.spawn_role(&role, restart);
    let (code, text, errors) = end(patient);
    assert!(code == Some(0) && text.contains(" done; replaced: 1"), "{code:?} {text} {errors}");
    let watch = notice.lines().find(|line| line.contains("--wait")).unwrap();
    assert!(run(with_path(&cluster, "bash").args(["-c", watch])).contains(" done; created: 1"));
}

#[test]
fn shortening_a_schedule_needs_confirmation() {
    let cluster = &Cluster::shared();
    ok(cluster, "sh volume create /planned");
    ok(cluster, "sh bucket create /planned/data");
    put(cluster, "/planned/data/a", "a");
    let schedule = |rest: &str| format!("sh snapshot schedule {rest}");
    assert_eq!(ok(cluster, &schedule("show /planned/data")), "/planned/data has no snapshot schedule\n");
    assert_fails(cluster, &schedule("set /planned/data"), 2, "--hourly");
    assert_fails(cluster, &schedule("set /planned/data --hourly 1001"), 2, "the maximum is 1000");
    assert_fails(cluster, &schedule("set /planned/typo --hourly 1"), 3, "BUCKET_NOT_FOUND");
    assert!(ok(cluster, &schedule("set /planned/data --hourly 24 --daily 7")).contains("24 hourly, 7 daily"));
    ok(cluster, &schedule("set /planned/data --hourly 48 --daily 7 --every 1s --keep 5"));
    assert_fails(cluster, &schedule("set /planned/data --hourly 48"), 2, "shortens the schedule of /planned/data");
    let first = eventually("a snapshot is taken", || json(cluster, "sh snapshot list /planned/data").get(0).cloned());
    assert_eq!((&first["origin"], &first["protected"]), (&json!("SCHEDULE"), &json!(true)), "{first}");
    assert_eq!(first["freedReplicatedSize"], 0);
    let shorter = json(cluster, &schedule("set /planned/data --hourly 48 --yes"));
    assert_eq!(shorter["effective"], json!({ "tiers": [{ "intervalMs": 3_600_000, "keep": 48 }], "protected": true }));

    // A removal must not become a way around the question.
    assert!(ok(cluster, &schedule("remove /planned/data")).contains("stay until you delete them"));
    assert_fails(cluster, &schedule("set /planned/data --hourly 1"), 2, "snapshots of an earlier schedule");
    assert_fails(cluster, &schedule("set /planned --hourly 1"), 2, "snapshots of an earlier schedule");
    ok(cluster, &schedule("set /planned --hourly 2 --yes"));
    assert!(ok(cluster, &schedule("show /planned/data")).contains("2 hourly (the volume's default)"));
    assert_fails(cluster, &schedule("set /planned --hourly 1"), 2, "shortens the schedule of /planned ");
    ok(cluster, &schedule("set /planned/data --hourly 3"));
    assert_fails(cluster, &schedule("remove /planned/data"), 2, "from `3 hourly` to `2 hourly`");
}

#[test]
fn recursive_delete_empties_no_bucket_that_it_cannot_delete() {
    let cluster = &Cluster::shared();
    ok(cluster, "sh volume create /guarded --user alice");
    for bucket in ["data", "empty"] {
        ok(cluster, &format!("sh bucket create /guarded/{bucket} --user alice"));
    }
    put(cluster, "/guarded/data/a", "kept");
    ok(cluster, "sh snapshot schedule set /guarded/empty --daily 1");
    assert_fails(cluster, "sh snapshot schedule remove /guarded/empty --as alice", 1, "PERMISSION_DENIED");
    assert_fails(cluster, "sh volume delete /guarded -r -y --as alice", 1, "only an admin can delete it");
    ok(cluster, "sh bucket delete /guarded/empty -r -y");
    ok(cluster, "sh snapshot schedule set /guarded/data --daily 1 --as alice");
    assert_fails(cluster, "sh bucket delete /guarded/data -r -y --as alice", 1, "schedule remove /guarded/data");
    assert_fails(cluster, "sh volume delete /guarded -r -y --as alice", 1, "nothing was deleted");
    eventually("a snapshot is taken", || json(cluster, "sh snapshot list /guarded/data").get(0).cloned());
    ok(cluster, "sh snapshot create /guarded/data manual");
    assert_fails(cluster, "sh bucket delete /guarded/data -r -y", 1, "has snapshot `manual`");
    assert_fails(cluster, "sh volume delete /guarded -r -y", 1, "nothing was deleted");
    assert_eq!(cat(cluster, "/guarded/data/a"), "kept");

    ok(cluster, "sh snapshot delete /guarded/data manual");
    ok(cluster, "sh volume delete /guarded -r -y");
}

#[test]
fn owner_deletes_a_bucket_with_its_undo_snapshots_but_no_named_one() {
    let cluster = &Cluster::shared();
    let delete = "sh bucket delete /undone/data -r -y --as alice";
    ok(cluster, "sh volume create /undone --user alice");
    ok(cluster, "sh bucket create /undone/data --user alice");
    put(cluster, "/undone/data/a", "old");
    ok(cluster, "sh snapshot create /undone/data named --as alice");
    put(cluster, "/undone/data/a", "new");
    assert!(json(cluster, "sh snapshot restore /undone/data --from named --as alice")["undoSnapshot"].is_string());
    assert_fails(cluster, delete, 1, "has snapshot `named`");
    assert_eq!(cat(cluster, "/undone/data/a"), "old");
    assert_eq!(json(cluster, "sh snapshot list /undone/data").as_array().unwrap().len(), 2);

    ok(cluster, "sh snapshot delete /undone/data named --as alice");
    ok(cluster, delete);
    ok(cluster, "sh volume delete /undone");
}

#[test]
fn admin_exempts_or_deletes_one_bucket_under_a_default() {
    let cluster = &Cluster::shared();
    let schedule = |rest: &str| format!("sh snapshot schedule {rest}");
    let snapshots = |bucket: &str| json(cluster, &format!("sh snapshot list /exempt/{bucket}"));
    ok(cluster, "sh volume create /exempt --user alice");
    assert_fails(cluster, &schedule("remove /exempt"), 1, "has no default");
    for (bucket, layout) in [("cache", "OBS"), ("flat", "OBS"), ("tree", "FSO")] {
        ok(cluster, &format!("sh bucket create /exempt/{bucket} --user alice --layout {layout}"));
        put(cluster, &format!("/exempt/{bucket}/dir/a"), "a");
    }
    assert_fails(cluster, &schedule("remove /exempt/cache"), 1, "has no snapshot schedule");
    ok(cluster, &schedule("set /exempt --every 1s --keep 900"));
    let taken = ["cache", "flat", "tree"].map(|it| eventually("a snapshot is taken", || snapshots(it).get(0).cloned()));

    assert_fails(cluster, &schedule("remove /exempt/cache"), 1, "schedule exempt /exempt/cache");
    assert_fails(cluster, &schedule("exempt /exempt/cache --as alice"), 1, "only an admin");
    assert_fails(cluster, &schedule("exempt /exempt"), 2, "BUCKET");
    assert_fails(cluster, &schedule("exempt /exempt/cache"), 2, "deletes the scheduled snapshots of /exempt/cache (1)");
    assert!(ok(cluster, &schedule("exempt /exempt/cache --yes")).contains("is exempt"));
    let shown = json(cluster, &schedule("show /exempt/cache"));
    assert_eq!([&shown["exempt"], &shown["own"], &shown["effective"]], [&json!(true), &Value::Null, &Value::Null]);
    eventually("the snapshots are deleted", || (snapshots("cache") == json!([])).then_some(()));
    ok(cluster, "sh bucket delete /exempt/cache -r -y --as alice");

    put(cluster, "/exempt/tree/dir/a", "b");
    ok(cluster, &format!("sh snapshot restore /exempt/tree --from {}", taken[2]["name"].as_str().unwrap()));
    for bucket in ["flat", "tree"] {
        assert_fails(cluster, &format!("sh bucket delete /exempt/{bucket} -r -y --as alice"), 1, "only an admin");
        assert_eq!(cat(cluster, &format!("/exempt/{bucket}/dir/a")), "a");
        ok(cluster, &format!("sh bucket delete /exempt/{bucket} -r -y"));
    }
    ok(cluster, "sh volume delete /exempt");
}

#[test]
fn schedules_are_declared_and_exported() {
    let cluster = &Cluster::single();
    let file = cluster.scratch().join("declared.toml");
    let apply = |text: &str, options: &str| {
        std::fs::write(&file, text).unwrap();
        run(cluster.ozone(&words(&format!("apply {options}"))).arg(&file))
    };
    let declared = "volumes.shop = { owner = 'alice', snapshots = { daily = 7 } }\n\
                    buckets.'/shop/sales' = { owner = 'alice', snapshots = { 15min = 8, hourly = 24 } }";
    assert!(apply(declared, "").contains("update bucket /shop/sales: snapshots none -> 8 every 15min, 24 hourly\n"));
    assert_eq!(apply(declared, ""), "nothing to change\n");
    let export = ok(cluster, "apply --export --secrets");
    assert!(export.contains("[volumes.shop.snapshots]\ndaily = 7\n"), "{export}");
    assert_eq!(apply(&export, ""), "nothing to change\n");

    let exemption = "buckets.'/shop/cache'.snapshots = 'exempt'";
    assert!(apply(exemption, "").contains("snapshots none -> exempt"));
    assert_eq!(json(cluster, "sh snapshot schedule show /shop/cache")["effective"], Value::Null);
    let export = ok(cluster, "apply --export --secrets");
    assert!(export.contains("snapshots = \"exempt\"\n"), "{export}");
    assert_eq!(apply(&export, ""), "nothing to change\n");

    let removal = "buckets.'/shop/sales'.snapshots = {}";
    assert!(apply(removal, "--dry-run").contains("24 hourly -> none (deletes older snapshots)\n"));
    assert!(json(cluster, "sh snapshot schedule show /shop/sales")["own"].is_object());
    apply(removal, "");
    ok(cluster, "sh snapshot schedule set /shop/sales --every 15min --keep 8 --hourly 24 --as alice");
    assert!(failure(cluster, "apply --export").1.contains("left out: the owner's control of `snapshots`"));
    assert!(apply(declared, "").contains("take over the snapshot schedule"));
    assert_eq!(json(cluster, "sh snapshot schedule show /shop/sales")["own"]["protected"], true);
}
