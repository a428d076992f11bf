//! Tests that the console's pages fit its API. The browser tests are in `integration-tests/console`.

use ozone_integration_tests::{Cluster, root, run, shell};

#[test]
fn api_types_of_the_pages_match_the_openapi_document() {
    let cluster = Cluster::shared();
    let line = r#"curl -fsS "$OZONE_CONSOLE_ENDPOINT/api/v1/openapi.json" | scripts/console.sh check-types"#;
    run(shell(&cluster, line).current_dir(root()));
}
