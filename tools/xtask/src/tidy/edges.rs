//! Checks that dependencies between workspace crates follow the rules in ARCHITECTURE.md. The rules also apply to
//! dev-dependencies.

use super::Metadata;

/// Each package, with the workspace members that it may depend on. Roles never depend on each other. Gateways and tools
/// access data only through the client library.
const ALLOWED: &[(&str, &[&str])] = &[
    ("ozone-allocator", &[]),
    ("ozone-telemetry", &[]),
    ("ozone-common", &["ozone-telemetry"]),
    ("ozone-proto", &["ozone-common"]),
    ("ozone-rpc", &["ozone-common", "ozone-pki", "ozone-proto"]),
    ("ozone-kvstore", &["ozone-common"]),
    ("ozone-consensus", &["ozone-common", "ozone-proto", "ozone-rpc", "ozone-kvstore"]),
    // The OM uses ozone-iam to validate policies, and to evaluate them for every protocol other than S3.
    (
        "ozone-om",
        &[
            "ozone-common",
            "ozone-proto",
            "ozone-rpc",
            "ozone-consensus",
            "ozone-kvstore",
            "ozone-iam",
            "ozone-http-client",
            "ozone-encryption",
            "ozone-kms",
            "ozone-s3-copy",
            "ozone-gssapi",
            "ozone-ldap",
            "ozone-ranger",
            "ozone-iceberg",
        ],
    ),
    ("ozone-scm", ROLE_DEPENDENCIES),
    ("ozone-datanode", &["ozone-common", "ozone-ec", "ozone-proto", "ozone-rpc", "ozone-consensus", "ozone-kvstore"]),
    ("ozone-client", &["ozone-common", "ozone-ec", "ozone-encryption", "ozone-md5", "ozone-proto", "ozone-rpc"]),
    ("ozone-ec", &["ozone-common"]),
    ("ozone-encryption", &["ozone-common", "ozone-proto"]),
    ("ozone-kms", &["ozone-common", "ozone-encryption", "ozone-gssapi", "ozone-http-client", "ozone-iam"]),
    ("ozone-md5", &[]),
    ("ozone-iceberg", &[]),
    ("ozone-ranger", &[]),
    ("ozone-gssapi", &[]),
    ("ozone-http-client", &[]),
    ("ozone-ldap", &["ozone-common", "ozone-http-client"]),
    ("ozone-pki", &["ozone-common"]),
    ("ozone-s3", &["ozone-common", "ozone-md5", "ozone-proto"]),
    ("ozone-s3-copy", &["ozone-common", "ozone-http-client", "ozone-md5", "ozone-proto", "ozone-s3"]),
    ("ozone-iam", &["ozone-common", "ozone-proto"]),
    // Gateways use ozone-rpc only for their own ports: to check which addresses they may bind, and to run the status
    // server.
    ("ozone-fs-gateway", &["ozone-common", "ozone-gssapi", "ozone-rpc", "ozone-client", "ozone-md5"]),
    (
        "ozone-s3-gateway",
        &[
            "ozone-s3",
            "ozone-iceberg",
            "ozone-common",
            "ozone-rpc",
            "ozone-client",
            "ozone-md5",
            "ozone-iam",
            "ozone-http-client",
            "ozone-encryption",
            "ozone-kms",
            "ozone-s3-copy",
        ],
    ),
    (
        "ozone-console",
        &["ozone-s3", "ozone-md5", "ozone-common", "ozone-rpc", "ozone-client", "ozone-iam", "ozone-http-client"],
    ),
    ("ozone-backup", &["ozone-common", "ozone-client", "ozone-http-client"]),
    ("ozone-object-store", &["ozone-common", "ozone-client"]),
    ("ozone-bench", &["ozone-common", "ozone-client", "ozone-s3"]),
    ("ozone-server", SERVER_DEPENDENCIES),
    ("ozone-cluster", &["ozone-common", "ozone-consensus", "ozone-client", "ozone-http-client", "ozone-server"]),
    ("ozone-sim", &["ozone-common", "ozone-consensus", "ozone-kvstore"]),
    ("ozone-sim-os", &[]),
    (
        "ozone-cluster-sim",
        &[
            "ozone-backup",
            "ozone-client",
            "ozone-common",
            "ozone-consensus",
            "ozone-encryption",
            "ozone-http-client",
            "ozone-kvstore",
            "ozone-om",
            "ozone-rpc",
            "ozone-s3",
            "ozone-scm",
            "ozone-server",
            "ozone-sim-os",
        ],
    ),
    ("ozone-integration-tests", &["ozone-common", "ozone-client", "ozone-gssapi", "ozone-object-store"]),
    (
        "ozone-cli",
        &[
            "ozone-allocator",
            "ozone-s3",
            "ozone-md5",
            "ozone-s3-copy",
            "ozone-backup",
            "ozone-bench",
            "ozone-cluster",
            "ozone-common",
            "ozone-console",
            "ozone-client",
            "ozone-server",
            "ozone-gssapi",
            "ozone-http-client",
            "ozone-ldap",
            "ozone-ranger",
            "ozone-iceberg",
        ],
    ),
    (SHARED_DEV_DEPENDENCY, &[]),
    ("xtask", &[]),
];

/// The package that every package may have as a dev-dependency.
const SHARED_DEV_DEPENDENCY: &str = "ozone-fuzz";

const ROLE_DEPENDENCIES: &[&str] = &["ozone-common", "ozone-proto", "ozone-rpc", "ozone-consensus", "ozone-kvstore"];
const SERVER_DEPENDENCIES: &[&str] = &[
    "ozone-backup",
    "ozone-common",
    "ozone-proto",
    "ozone-rpc",
    "ozone-consensus",
    "ozone-kvstore",
    "ozone-iam",
    "ozone-http-client",
    "ozone-om",
    "ozone-scm",
    "ozone-datanode",
    "ozone-client",
    "ozone-console",
    "ozone-fs-gateway",
    "ozone-s3-gateway",
];

pub(super) fn check(metadata: &Metadata) -> Vec<String> {
    let edges = metadata.members().flat_map(|package| {
        // A package depends on itself to enable its `test-util` feature in its own tests.
        let internal = package.dependencies.iter().filter(|d| d.path.is_some() && d.name != package.name);
        let imports = internal
            .filter(|d| !(d.name == SHARED_DEV_DEPENDENCY && d.kind.as_deref() == Some("dev")))
            .map(|d| d.name.as_str());
        imports.map(|to| (package.name.as_str(), to)).chain([(package.name.as_str(), "")])
    });
    check_edges(edges)
}

/// Checks that `libs/` is the bottom of the graph.
pub(super) fn check_libraries(metadata: &Metadata) -> Vec<String> {
    let edges = metadata.members().flat_map(|package| {
        package.dependencies.iter().filter_map(|dependency| Some((&package.manifest_path, dependency.path.as_ref()?)))
    });
    let relative = |path| super::relative(&metadata.workspace_root, path);
    edges.filter_map(|(from, to)| check_library(&relative(from), &relative(to))).collect()
}

fn check_library(manifest: &str, dependency: &str) -> Option<String> {
    let is_below = dependency.starts_with("libs/") || ["proto", "testing/fuzz"].contains(&dependency);
    (manifest.starts_with("libs/") && !is_below)
        .then(|| format!("{manifest}: a crate in libs/ must not depend on {dependency}; move it out of libs/"))
}

/// Checks each `(from, to)` dependency. An edge with an empty `to` only checks that `from` is listed in `ALLOWED`.
fn check_edges<'a>(edges: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<String> {
    let mut findings = Vec::new();
    for (from, to) in edges {
        match ALLOWED.iter().find(|(name, _)| *name == from) {
            None => findings
                .push(format!("{from} is not listed in tools/xtask/src/tidy/edges.rs; add its allowed dependencies")),
            Some((_, allowed)) if to.is_empty() || allowed.contains(&to) => {}
            Some(_) => findings.push(format!("{from} must not depend on {to}; see ARCHITECTURE.md")),
        }
    }
    findings.dedup();
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_forbidden_dependencies_and_unlisted_packages() {
        for (from, to, allowed) in [
            ("ozone-om", "ozone-kvstore", true),
            ("ozone-om", "", true),
            ("ozone-om", "ozone-scm", false),
            ("ozone-s3-gateway", "ozone-proto", false),
            ("ozone-s3-gateway", "ozone-om", false),
            ("ozone-common", "ozone-proto", false),
            ("ozone-client", "ozone-datanode", false),
            ("ozone-newcomer", "", false),
            ("xtask", "ozone-common", false),
        ] {
            assert_eq!(check_edges([(from, to)].into_iter()).is_empty(), allowed, "{from} -> {to}");
        }
    }

    #[test]
    fn libraries_import_no_role_and_no_client() {
        for (from, to, allowed) in [
            ("libs/rpc", "libs/common", true),
            ("libs/rpc", "proto", true),
            ("libs/rpc", "om", false),
            ("libs/rpc", "clients/rust", false),
            ("server", "om", true),
        ] {
            assert_eq!(check_library(&format!("{from}/Cargo.toml"), to).is_none(), allowed, "{from} -> {to}");
        }
    }

    #[test]
    fn table_is_acyclic_and_refers_only_to_listed_packages() {
        // Each pass removes the packages that depend on none of the remaining packages.
        let mut unresolved: Vec<&str> = ALLOWED.iter().map(|(name, _)| *name).collect();
        while !unresolved.is_empty() {
            let before = unresolved.len();
            let remaining = unresolved.clone();
            unresolved.retain(|name| {
                let (_, allowed) = ALLOWED.iter().find(|(other, _)| other == name).unwrap();
                allowed.iter().any(|to| remaining.contains(to))
            });
            assert!(unresolved.len() < before, "dependency cycle among {unresolved:?}");
        }
        for (from, allowed) in ALLOWED {
            for to in *allowed {
                assert!(ALLOWED.iter().any(|(name, _)| name == to), "{from} -> {to}");
            }
        }
    }
}
