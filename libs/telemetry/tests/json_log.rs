//! Tests the JSON log in a process of its own, because logging is set up only once per process.

use ozone_telemetry::{DefaultAudit, LogFormat, LogSettings, init_with};
use serde_json::{Value, json};

#[test]
fn events_and_panics_are_one_object_each() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("log");
    let settings = LogSettings { log_format: LogFormat::Json, log_file: Some(path.clone()), ..LogSettings::default() };
    init_with(&settings, DefaultAudit::Log).unwrap();
    tracing::error!(count = 3, level = "a\nb", is_set = true, "first\nline");
    assert!(std::thread::spawn(|| panic!("two\nlines")).join().is_err());

    let text = std::fs::read_to_string(path).unwrap();
    let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines.len(), 2, "{text}");
    assert_eq!([&lines[0]["level"], &lines[0]["message"]], ["ERROR", "first\nline"]);
    assert_eq!(lines[0]["fields"], json!({"count": 3, "level": "a\nb", "is_set": true}));
    assert!(lines[1]["fields"]["panic"].as_str().unwrap().ends_with("two\nlines"), "{text}");
}
