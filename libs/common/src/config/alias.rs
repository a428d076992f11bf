//! Old names of settings. The loader replaces them with the current names in each source, before it merges the sources.

use toml::de::{DeTable, DeValue};
use toml::{Spanned, Table};

/// A setting that was renamed and is still accepted under its old name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Alias {
    /// The section, such as `om` or `client.tuning`.
    pub section: &'static str,
    /// The old name.
    pub old: &'static str,
    /// The current name.
    pub new: &'static str,
}

const fn alias(section: &'static str, old: &'static str, new: &'static str) -> Alias {
    Alias { section, old, new }
}

/// All renamed settings.
pub const ALIASES: &[Alias] = &[
    alias("om", "grant_life", "grant_ttl"),
    alias("om", "pool_life", "pool_ttl"),
    alias("om", "read_token_life", "read_token_ttl"),
    alias("om", "location_life", "location_cache_ttl"),
    alias("om", "upload_life", "multipart_upload_ttl"),
    alias("scm", "spent_close_after", "allocated_close_after"),
    alias("scm", "copies", "replication_tasks_max"),
    alias("scm", "rack_copies", "rack_replication_tasks_max"),
    alias("datanode", "handling_per_connection", "in_flight_per_connection"),
    alias("s3", "secret_life", "secret_cache_ttl"),
    alias("s3.client", "late_replica", "slow_replica_timeout"),
    alias("s3.client", "late_finish", "slow_finish_timeout"),
    alias("fs", "others", "peer_gateways"),
    alias("fs.client", "late_replica", "slow_replica_timeout"),
    alias("fs.client", "late_finish", "slow_finish_timeout"),
    alias("client.tuning", "late_replica", "slow_replica_timeout"),
    alias("client.tuning", "late_finish", "slow_finish_timeout"),
];

/// Returns the current name of a setting such as `scm.copies`.
pub fn current_name(name: &str) -> String {
    let alias = ALIASES.iter().find(|alias| name.rsplit_once('.') == Some((alias.section, alias.old)));
    alias.map_or_else(|| name.to_owned(), |alias| format!("{}.{}", alias.section, alias.new))
}

/// Replaces the old names in a parsed file. Each key keeps its position, so that errors name the right line.
///
/// # Errors
/// If the file has a setting under both names, returns the alias and the position of the old name.
pub(super) fn rename_in_file(file: &mut DeTable<'_>) -> Result<(), Spanned<Alias>> {
    for alias in ALIASES {
        let section = alias.section.split('.').try_fold(&mut *file, |table, name| {
            match table.get_mut(name).map(Spanned::get_mut) {
                Some(DeValue::Table(inner)) => Some(inner),
                _ => None,
            }
        });
        if let Some(section) = section
            && let Some((key, value)) = section.remove_entry(alias.old)
            && section.insert(Spanned::new(key.span(), alias.new.into()), value).is_some()
        {
            return Err(Spanned::new(key.span(), *alias));
        }
    }
    Ok(())
}

/// Replaces the old names after a variable or flag was merged into `settings`. Only that latest source can have added
/// an old name, so its value replaces an earlier one under the new name.
pub(super) fn rename_override(settings: &mut Table) {
    for alias in ALIASES {
        let section =
            alias.section.split('.').try_fold(&mut *settings, |table, name| table.get_mut(name)?.as_table_mut());
        if let Some(section) = section
            && let Some(value) = section.remove(alias.old)
        {
            section.insert(alias.new.to_owned(), value);
        }
    }
}
