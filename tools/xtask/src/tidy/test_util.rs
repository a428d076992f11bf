//! Keeps test support out of production builds.

use super::Dependency;

/// Reports a dependency that enables `test-util`, unless it is a dev-dependency or belongs to a package in `testing/`.
pub(super) fn check(manifest: &str, dependency: &Dependency) -> Option<String> {
    let allowed = manifest.starts_with("testing/") || dependency.kind.as_deref() == Some("dev");
    let enabled = dependency.features.iter().any(|feature| feature == "test-util");
    (enabled && !allowed)
        .then(|| format!("{manifest}: enable `test-util` of {} in [dev-dependencies] only", dependency.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_test_code_may_enable_the_feature() {
        for (manifest, kind, feature, allowed) in [
            ("om/Cargo.toml", None, "test-util", false),
            ("om/Cargo.toml", None, "std", true),
            ("om/Cargo.toml", Some("dev"), "test-util", true),
            ("testing/sim/Cargo.toml", None, "test-util", true),
        ] {
            let dependency = Dependency {
                name: "ozone-common".into(),
                path: None,
                kind: kind.map(Into::into),
                features: vec![feature.into()],
            };
            assert_eq!(check(manifest, &dependency).is_none(), allowed, "{manifest} {kind:?} {feature}");
        }
    }
}
