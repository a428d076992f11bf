//! Checks the root manifest: the crates of a plain `cargo build`, and the optimization of the artifacts.

use toml::{Table, Value};

/// The manifests of the crates that are not part of the product start with these paths.
const NOT_PRODUCT: [&str; 3] = ["integration-tests/", "testing/", "tools/xtask/"];

/// Reports a crate that a plain `cargo test` would omit, or that would put test support into a plain `cargo build`.
pub(super) fn check_member(manifest: &str, default_features: &[String], is_default: bool) -> Option<String> {
    let has_test_support = default_features.iter().any(|feature| feature == "test-util");
    let belongs = !has_test_support && !NOT_PRODUCT.iter().any(|prefix| manifest.starts_with(prefix));
    let action = if belongs { "add the crate to" } else { "remove the crate from" };
    (belongs != is_default).then(|| format!("{manifest}: {action} `default-members` in the root manifest"))
}

/// Reports each setting of a package that the profile `dist` inherits from `release` in place of its own.
pub(super) fn check_profiles(manifest: &Table) -> Vec<String> {
    let get = |path: &[&str]| path.iter().try_fold(manifest.get("profile")?, |value, key| value.get(*key));
    let mut findings = Vec::new();
    for package in get(&["release", "package"]).and_then(Value::as_table).into_iter().flat_map(Table::keys) {
        for key in ["opt-level", "codegen-units"] {
            let effective = ["dist", "release"].into_iter().find_map(|it| get(&[it, "package", package, key]));
            if effective.is_some() && effective != get(&["dist", key]) {
                findings.push(format!("Cargo.toml: reset `{key}` of {package} in [profile.dist.package]"));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_members_are_the_product_without_test_support() {
        for (manifest, feature, belongs) in [
            ("om/Cargo.toml", "std", true),
            ("libs/common/Cargo.toml", "test-util", false),
            ("testing/sim/Cargo.toml", "std", false),
        ] {
            assert_eq!(check_member(manifest, &[feature.into()], belongs), None);
            assert!(check_member(manifest, &[feature.into()], !belongs).is_some(), "{manifest}");
        }
    }

    #[test]
    fn artifacts_inherit_no_lower_optimization() {
        let manifest = "
            profile.release.package = { fast.opt-level = 3, reset.opt-level = 0, forgotten.opt-level = 0 }
            profile.dist = { opt-level = 3, package.reset.opt-level = 3 }";
        let expected = ["Cargo.toml: reset `opt-level` of forgotten in [profile.dist.package]"];
        assert_eq!(check_profiles(&manifest.parse().unwrap()), expected);
    }
}
