//! Adds `cluster.managers` to a settings file, and keeps its other lines as they are.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use ozone_common::env::Env;
use toml::{Table, Value};

use crate::Error;

/// Atomically adds `cluster.managers` to a settings file that lacks it. The file keeps its owner and its mode.
///
/// # Errors
/// Returns [`Error::Host`] with the line to add by hand if the file cannot be changed.
pub fn write_managers(file: &Path, managers: &[String], env: &Env) -> Result<(), Error> {
    let managers = Value::from(managers.to_vec());
    let write = || -> io::Result<()> {
        let path = fs::canonicalize(file)?;
        let text = insert(&fs::read_to_string(&path)?, &managers);
        let text = text.ok_or_else(|| io::Error::other("the file's `cluster` section cannot be extended"))?;
        let (old, temporary) = (fs::metadata(&path)?, path.with_added_extension("tmp"));
        if temporary.symlink_metadata().is_ok() {
            env.disk.remove_file(&temporary)?;
        }
        let mut new = File::create_new(&temporary)?;
        fchown(&new, Some(old.uid()), Some(old.gid()))?;
        new.set_permissions(old.permissions())?;
        new.write_all(text.as_bytes())?;
        new.sync_all()?;
        env.disk.rename(&temporary, &path)?;
        env.disk.sync_dir(path.parent().unwrap_or(Path::new("/")))
    };
    write().map_err(|error| {
        Error::Host(format!(
            "failed to update `{}`: {error}; add `managers = {managers}` to its `[cluster]` section, and repeat the \
             command",
            file.display()
        ))
    })
}

/// Returns `text` with the setting, at the first position where the new line changes nothing else.
fn insert(text: &str, managers: &Value) -> Option<String> {
    let text = text.trim_start_matches('\u{feff}');
    let mut expected: Table = text.parse().ok()?;
    let cluster = expected.entry("cluster").or_insert_with(|| Table::new().into());
    cluster.as_table_mut()?.insert("managers".to_owned(), managers.clone());
    let after_line = text.match_indices('\n').map(|(index, _)| text.split_at(index + 1));
    let in_section = after_line.map(|(before, after)| format!("{before}managers = {managers}\n{after}"));
    let others = ["", "\n[cluster]\n"].map(|header| format!("{}\n{header}managers = {managers}\n", text.trim_end()));
    let mut candidates = in_section.chain(others).chain([format!("cluster.managers = {managers}\n{text}")]);
    candidates.find(|candidate| candidate.parse::<Table>().is_ok_and(|table| table == expected))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_only_the_managers() {
        for (text, expected) in [
            ("# [cluster]\n[cluster] # x\ndata = 'd'\n", Some("# [cluster]\n[cluster] # x\nM\ndata = 'd'\n")),
            ("\u{feff}[ cluster ]\r\n[om]\r\n", Some("[ cluster ]\r\nM\n[om]\r\n")),
            ("[cluster]", Some("[cluster]\nM\n")),
            ("[om]\ndata = '''\n[cluster]\n'''", Some("[om]\ndata = '''\n[cluster]\n'''\n\n[cluster]\nM\n")),
            ("cluster.data = 'd'\n", Some("cluster.M\ncluster.data = 'd'\n")),
            ("cluster = { data = 'd' }\n", None),
            ("[cluster]\nmanagers = []\n", None),
        ] {
            let expected = expected.map(|text| text.replace('M', r#"managers = ["h1", "h2"]"#));
            assert_eq!(insert(text, &Value::from(vec!["h1", "h2"])), expected, "{text}");
        }
    }
}
