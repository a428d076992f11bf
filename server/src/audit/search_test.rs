#![expect(clippy::disallowed_methods, reason = "logs are not user data")]

use std::io::Write;
use std::path::{Path, PathBuf};

use ozone_client::proto::scm::v1::{AuditCursor, AuditFilter, AuditPage, ReadAuditLog};
use ozone_common::env::ManualClock;
use ozone_common::telemetry::json;
use ozone_common::time::Utc;

use super::logs::Log;
use super::{record, scan};

fn line(ms: u64, fields: &str) -> String {
    format!("{} role=om {fields} result=SUCCESS version=-\n", Utc::from_ms(ms))
}

fn append(path: &Path, text: &str) {
    std::fs::File::options().append(true).create(true).open(path).unwrap().write_all(text.as_bytes()).unwrap();
}

fn rotate(log: &Path) {
    let numbered = |number: &str| log.with_added_extension(number);
    if numbered("1").exists() {
        std::fs::rename(numbered("1"), numbered("2")).unwrap();
    }
    std::fs::rename(log, numbered("1")).unwrap();
}

fn read(log: &Path, filter: &AuditFilter, cursor: Option<AuditCursor>, bytes_max: u32) -> (Vec<u64>, AuditPage) {
    let request = ReadAuditLog { filter: Some(filter.clone()), cursor, bytes_max, ..ReadAuditLog::default() };
    let page = scan::read_page(log, &request, &ManualClock::at(0)).unwrap();
    (page.records.iter().map(|record| record.time_ms).collect(), page)
}

fn new_log() -> (tempfile::TempDir, PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("om.log");
    (directory, log)
}

#[test]
fn any_value_is_parsed_back_from_both_formats() {
    let value: String = ('\0'..'\u{2100}').collect();
    let text = line(5, &format!("user=\"{}\" op=\"-\"", value.escape_debug()));
    let fields = [("role", "om"), ("user", &value), ("op", "-"), ("result", "SUCCESS"), ("version", "")];
    for line in [text, json::line(tracing::Level::INFO, "audit", "", &fields)] {
        let found = record::parse(line.as_bytes()).unwrap().record.fields;
        assert_eq!(Vec::from_iter(found.iter().map(|field| (&*field.name, &*field.value))), fields[..4]);
        assert_eq!(record::parse(&line.as_bytes()[..line.len() / 2]), None);
    }
}

#[test]
fn a_path_finds_what_has_changed_it() {
    let (_directory, log) = new_log();
    let lines = [
        (true, "op=DELETE_KEYS resource=\"/v/b/d/a b\""),
        (true, "op=COMMIT_KEY resource=\"/v/b/d/a b/below\""),
        (true, "op=DELETE_PATH resource=/v/b/d/"),
        (true, "op=RENAME_KEY resource=/v/b/d to=/v/b/e"),
        (true, "op=RENAME_KEY resource=/v/b/e to=/v/b/d"),
        (true, "op=START_RESTORE resource=/v/b"),
        (true, "op=DELETE_KEYS resource=/v/b"),
        (true, "op=COMMIT_KEY resource=/v/c/x from=\"/v/b/d/a b\""),
        (true, "op=DELETE_KEY resource=\"/w/link/d/a b\" bucket=/v/b"),
        (true, "op=DELETE_PATH resource=/w/link/d bucket=/v/b"),
        (true, "op=START_RESTORE resource=/v/b/d/a access_key=- change=\"restore by prefix\""),
        (true, "op=START_RESTORE resource=/w/link/d/a bucket=/v/b access_key=- change=\"restore by prefix\""),
        (true, "op=START_RESTORE resource=/v/b/d/a"),
        (false, "op=START_RESTORE resource=/v/b/d/a access_key=-"),
        (false, "op=DELETE_KEYS resource=/v/b/d"),
        (false, "op=DELETE_KEY resource=\"/v/b/d/a bc\""),
        (false, "op=DELETE_PATH resource=/v/b/d/a"),
        (false, "op=DELETE_PATH resource=/v/bb/d"),
        (false, "op=START_RESTORE resource=-"),
        (false, "op=PUT_SETTING resource=/v/b"),
        (true, "op=LOSE_CHANGES resource=/"),
    ];
    lines.iter().zip(1..).for_each(|((_, fields), ms)| append(&log, &line(ms, fields)));
    append(&log, "{\"repoType\":1,\"resource\":\"/v/b/d/a b\"}\n");
    let filter = AuditFilter { paths: vec!["/v/b/d/a b".into()], ..AuditFilter::default() };
    let (found, page) = read(&log, &filter, None, 0);
    assert_eq!(found, Vec::from_iter(lines.iter().zip(1..).filter(|(line, _)| line.0).map(|(_, ms)| ms)));
    assert_eq!((page.is_end, page.gaps), (true, Vec::new()));
    let filter = AuditFilter { since_ms: 2, until_ms: Some(9), operations: vec!["DeleteKey".into()], ..filter };
    assert_eq!(read(&log, &filter, None, 0).0, [7, 9]);
}

#[test]
fn a_name_finds_its_users_in_tenants() {
    let (_directory, log) = new_log();
    let users = ["fay", "acme$fay", "bob real_user=beta$fay", "fay$bob", "acme$fayette", "oidc:a$fay", "$fay"];
    users.iter().zip(1..).for_each(|(user, ms)| append(&log, &line(ms, &format!("user={user} op=COMMIT_KEY"))));
    for (user, expected) in [("fay", vec![1, 2, 3]), ("acme$fay", vec![2])] {
        assert_eq!(read(&log, &AuditFilter { user: user.into(), ..AuditFilter::default() }, None, 0).0, expected);
    }
}

#[test]
fn a_path_finds_the_urls_that_release_0_3_recorded() {
    let (_directory, log) = new_log();
    let records = [
        "op=GetObject resource=/b/d%2Fa%20b",
        "op=GetObject resource=/d/a%20b",
        "op=DeleteObjects resource=/b",
        "op=GetObject resource=/b/other",
        "op=GetObject resource=/c/d/a%20b",
        "op=GetObject resource=/b/d/a%20b access_key=-",
    ];
    for (fields, ms) in records.iter().zip(1..) {
        append(&log, &line(ms, fields).replace("role=om", "role=s3g"));
    }
    append(&log, &line(7, "op=LOOKUP_KEY resource=/b/d/a%20b"));
    for (path, expected) in [("/v/b/d/a b", vec![1, 2, 3]), ("/v/b", vec![1, 3, 4])] {
        assert_eq!(
            read(&log, &AuditFilter { paths: vec![path.into()], ..AuditFilter::default() }, None, 0).0,
            expected
        );
    }
}

#[test]
fn a_search_follows_rotations_and_reports_what_they_delete() {
    let (_directory, log) = new_log();
    let all = AuditFilter::default();
    append(&log, &[line(1, "op=A"), line(2, "op=A")].concat());
    let (found, page) = read(&log, &all, None, 1);
    assert_eq!((found, page.is_end, page.scanned_ms), (vec![1], false, 1));

    rotate(&log);
    let fourth = line(4, "op=A");
    append(&log, &(line(3, "op=A") + &fourth[..30]));
    let (found, page) = read(&log, &all, page.cursor, 0);
    assert_eq!((found, page.is_end), (vec![2, 3], true));
    append(&log, &fourth[30..]);
    append(&log, "\0\0\0\n");
    let (found, page) = read(&log, &all, page.cursor, 0);
    assert_eq!((found, page.gaps.len()), (vec![4], 1));

    for ms in 5..8 {
        rotate(&log);
        append(&log, &line(ms, "op=A"));
    }
    let (found, page) = read(&log, &all, page.cursor, 0);
    assert_eq!((found, page.gaps[0].to_ms), (vec![5, 6, 7], 5));

    let gap_ends = || Vec::from_iter(Log::new(log.clone(), None).unwrap().describe(0).unwrap().gaps).into_iter();
    assert_eq!(Vec::from_iter(gap_ends().map(|gap| gap.to_ms)), [5]);
    std::fs::remove_file(log.with_added_extension("1")).unwrap();
    assert_eq!(Vec::from_iter(gap_ends().map(|gap| gap.to_ms)), [5, 7]);
}
