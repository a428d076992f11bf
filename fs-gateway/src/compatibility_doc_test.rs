//! Checks that docs/reference/hdfs-compatibility.md lists the supported RPC methods and WebHDFS operations. Run the
//! test with `OZONE_KEEP=1` to regenerate the lists.

use std::path::Path;

use crate::namenode::METHODS;
use crate::webhdfs::OPERATIONS;

#[test]
#[expect(clippy::disallowed_methods, reason = "the test reads and updates a file in the repository")]
fn compatibility_page_lists_supported_operations() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/hdfs-compatibility.md");
    let mut text = std::fs::read_to_string(&path).unwrap();
    let methods: Vec<String> = METHODS.iter().map(|method| format!("`{}`", method.name)).collect();
    let table_row = |method: &str| {
        let names = OPERATIONS
            .iter()
            .filter(|(http_method, ..)| *http_method == method)
            .map(|(_, name, _)| format!("`{name}`"));
        format!("| {method} | {} |", names.collect::<Vec<_>>().join(", "))
    };
    let operations = ["GET", "PUT", "POST", "DELETE"].map(table_row).join("\n");
    for (marker, list) in [
        ("<!-- methods -->\n", methods.join(", ")),
        ("<!-- operations -->\n", format!("| method | operations |\n| --- | --- |\n{operations}")),
    ] {
        let (before, rest) = text.split_once(marker).unwrap();
        let (documented, after) = rest.split_once("\n\n").unwrap();
        let regenerate = std::env::var_os("OZONE_KEEP").is_some();
        assert!(
            regenerate || documented == list,
            "docs/reference/hdfs-compatibility.md is out of date: run this test with OZONE_KEEP=1"
        );
        text = format!("{before}{marker}{list}\n\n{after}");
    }
    if std::env::var_os("OZONE_KEEP").is_some() {
        std::fs::write(&path, text).unwrap();
    }
}
