//! Tests the format and the place of logs and audit records. The scenarios are in `clients/deployment/logs.py`.

use crate::deployment::scenario;

#[test]
fn server_logs_only_json_and_changes_its_level_at_run_time() {
    scenario("json_logs");
}

#[test]
fn audit_records_go_to_a_default_file_or_else_to_the_log() {
    scenario("default_audit_files");
}
