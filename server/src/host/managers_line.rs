//! Adds `cluster.managers` or `cluster.disks` to a settings file, and keeps its other lines as they are.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use ozone_common::env::Env;
use toml::{Table, Value};

use crate::{Error, Settings};

/// Atomically sets `cluster.managers` in a settings file. The file keeps its owner and its mode.
///
/// # Errors
/// Returns [`Error::Host`] with the line to add by hand if the file cannot be changed.
pub fn write_managers(file: &Path, managers: &[String], env: &Env) -> Result<(), Error> {
    write_list(file, "managers", managers.to_vec(), env)
}

/// Like [`write_managers`], for the `cluster.disks` of `settings`.
///
/// # Errors
/// See [`write_managers`].
pub fn write_disks(file: &Path, settings: &Settings, env: &Env) -> Result<(), Error> {
    write_list(file, "disks", settings.cluster.disks.iter().map(ToString::to_string).collect(), env)
}

fn write_list(file: &Path, key: &str, list: Vec<String>, env: &Env) -> Result<(), Error> {
    let list = Value::from(list);
    let write = || -> io::Result<()> {
        let text = fs::read_to_string(file)?;
        let text = insert(&remove(&text, key).unwrap_or(text), key, &list);
        let text = text.ok_or_else(|| io::Error::other("the file's `cluster` section cannot be extended"))?;
        replace_file(file, &text, env)
    };
    write().map_err(|error| {
        Error::Host(format!(
            "failed to update `{}`: {error}; add `{key} = {list}` to its `[cluster]` section, and repeat the \
             command",
            file.display()
        ))
    })
}

/// Atomically replaces the text of a settings file, which keeps its owner and its mode.
pub(super) fn replace_file(file: &Path, text: &str, env: &Env) -> io::Result<()> {
    let path = fs::canonicalize(file)?;
    let old = fs::metadata(&path)?;
    let temporary = path.with_added_extension("tmp");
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
}

/// Returns `text` without the lines of the setting, or `None` if it has no such lines.
fn remove(text: &str, key: &str) -> Option<String> {
    let text = text.trim_start_matches('\u{feff}');
    let mut expected: Table = text.parse().ok()?;
    expected.get_mut("cluster")?.as_table_mut()?.remove(key)?;
    let lines: Vec<&str> = text.split_inclusive('\n').collect();
    let starts = (0..lines.len()).filter(|start| lines[*start].contains(key) && !lines[*start].trim().starts_with('#'));
    let ranges = starts.flat_map(|start| (start + 1..=lines.len()).map(move |end| (start, end)));
    let mut candidates = ranges.map(|(start, end)| lines[..start].concat() + &lines[end..].concat());
    candidates.find(|candidate| candidate.parse::<Table>().is_ok_and(|table| table == expected))
}

/// Returns `text` with the setting, at the first position where the new line changes nothing else.
fn insert(text: &str, key: &str, list: &Value) -> Option<String> {
    let text = text.trim_start_matches('\u{feff}');
    let mut expected: Table = text.parse().ok()?;
    let cluster = expected.entry("cluster").or_insert_with(|| Table::new().into());
    cluster.as_table_mut()?.insert(key.to_owned(), list.clone());
    let after_line = text.match_indices('\n').map(|(index, _)| text.split_at(index + 1));
    let in_section = after_line.map(|(before, after)| format!("{before}{key} = {list}\n{after}"));
    let others = ["", "\n[cluster]\n"].map(|header| format!("{}\n{header}{key} = {list}\n", text.trim_end()));
    let mut candidates = in_section.chain(others).chain([format!("cluster.{key} = {list}\n{text}")]);
    candidates.find(|candidate| candidate.parse::<Table>().is_ok_and(|table| table == expected))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_the_managers() {
        for (text, expected) in [
            ("[cluster]\n# managers\nmanagers = ['h1'] # x\n# y\n", Some("[cluster]\n# managers\n# y\n")),
            ("[cluster]\nmanagers = [\n  'h1',\n]\ndata = 'managers'", Some("[cluster]\ndata = 'managers'")),
            ("[cluster]\ndata = 'managers'\n", None),
            ("cluster = { managers = 'h1', data = 'd' }\n", None),
        ] {
            assert_eq!(remove(text, "managers").as_deref(), expected, "{text}");
        }
    }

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
            assert_eq!(insert(text, "managers", &Value::from(vec!["h1", "h2"])), expected, "{text}");
        }
    }
}
