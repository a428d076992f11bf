//! Tests the console's pages. The browser tests themselves are in `integration-tests/console`.

use std::process::Command;

use ozone_integration_tests::{Cluster, program, root, run, shell};

#[test]
fn pages_pass_their_browser_tests() {
    run(Command::new(root().join("scripts/console.sh")).arg("test").env("OZONE_PROGRAM", program()));
}

#[test]
fn api_types_of_the_pages_match_the_openapi_document() {
    let cluster = Cluster::single();
    let line = r#"curl -fsS "$OZONE_CONSOLE_ENDPOINT/api/v1/openapi.json" | scripts/console.sh check-types"#;
    run(shell(&cluster, line).current_dir(root()));
}
