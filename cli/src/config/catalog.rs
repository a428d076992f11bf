//! The list of all settings with their descriptions, and their division into normal and advanced ones.

use std::fmt::Write;

use ozone_server::{is_cluster_setting, is_memory_budget, is_reloadable};

/// The settings that most clusters need to consider. All others are advanced.
const NORMAL: &[&str] = &[
    "cluster.managers",
    "cluster.host",
    "cluster.bind",
    "cluster.data",
    "cluster.roles",
    "cluster.memory",
    "cluster.apply",
    "telemetry.log_filter",
    "telemetry.log_format",
    "telemetry.log_file",
    "om.admins",
    "om.replication",
    "om.trash_interval",
    "scm.admins",
    "scm.topology_table",
    "datanode.volumes",
    "datanode.copy_bandwidth",
    "s3.bind",
    "s3.tls_certificate",
    "s3.tls_key",
    "s3.domains",
    "s3.region",
    "s3.trusted_proxies",
    "s3.kms",
    "fs.root",
    "console.tls_certificate",
    "console.tls_key",
    "backup.target",
    "backup.interval",
    "backup.retention",
];

/// A section of the settings file.
pub struct Section {
    /// The name, such as `s3.client`.
    pub name: String,
    /// The lines of the description.
    pub about: Vec<String>,
    /// The settings, in the order of their definition.
    pub settings: Vec<Setting>,
}

/// One setting.
pub struct Setting {
    /// The full name, such as `om.rpc_bind`.
    pub name: String,
    /// The lines of the description.
    pub about: Vec<String>,
    /// The default in TOML, if there is one.
    pub default: Option<String>,
}

impl Setting {
    /// Returns the name within the section.
    pub fn key(&self) -> &str {
        self.name.rsplit('.').next().unwrap_or_default()
    }

    /// Returns whether the setting is shown without `--all`.
    pub fn is_normal(&self) -> bool {
        NORMAL.contains(&self.name.as_str())
    }
}

/// Parses the output of [`ozone_common::config::render`]. The comment lines above a section or a setting describe it.
pub(super) fn parse(rendered: &str) -> Vec<Section> {
    let mut sections = Vec::<Section>::new();
    let mut comment = Vec::new();
    for line in rendered.lines() {
        if line == "#" || line.starts_with("# ") {
            comment.push(line[1..].trim().to_owned());
            continue;
        }
        let mut about = std::mem::take(&mut comment);
        if line.starts_with('[') {
            sections.push(Section { name: line.trim_matches(['[', ']']).to_owned(), about, settings: Vec::new() });
        } else if let (Some(setting), Some(section)) = (line.strip_prefix('#'), sections.last_mut()) {
            let name = format!("{}.{}", section.name, setting.split(' ').next().unwrap_or_default());
            if is_memory_budget(&name) {
                about.push("Unless it is set, it is a share of `cluster.memory` instead of the value shown.".into());
            }
            if is_reloadable(&name) {
                about.push("Reloaded on SIGHUP.".into());
            }
            if is_cluster_setting(&name) {
                about.push("Cluster setting.".into());
            }
            let default = setting.split_once(" = ").map(|(_, default)| default.to_owned());
            section.settings.push(Setting { name, about, default });
        }
    }
    sections
}

/// Returns a settings file in which each setting is commented out. Each section has its normal settings first.
pub(super) fn to_file(sections: &[Section], with_advanced: bool) -> Result<String, std::fmt::Error> {
    let mut text = String::new();
    let comment = |lines: &[String]| -> String {
        lines.iter().map(|line| if line.is_empty() { "#\n".to_owned() } else { format!("# {line}\n") }).collect()
    };
    for section in sections {
        let (normal, mut advanced): (Vec<_>, Vec<_>) = section.settings.iter().partition(|one| one.is_normal());
        advanced.retain(|_| with_advanced);
        if normal.is_empty() && advanced.is_empty() {
            continue;
        }
        writeln!(text, "\n{}[{}]", comment(&section.about), section.name)?;
        for (index, setting) in normal.iter().chain(&advanced).enumerate() {
            if index == normal.len() {
                text.push_str("# ---- Advanced settings\n");
            }
            let value = setting.default.as_ref().map_or("is not set".to_owned(), |default| format!("= {default}"));
            writeln!(text, "{}#{} {value}", comment(&setting.about), setting.key())?;
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_most_30_settings_are_normal() {
        let text = to_file(&crate::config::sections().unwrap(), false).unwrap();
        let count =
            text.lines().filter(|line| line.starts_with('#') && *line != "#" && !line.starts_with("# ")).count();
        assert_eq!(count, NORMAL.len(), "each normal setting must exist: {text}");
        assert!(count <= 30, "{count}");
    }
}
