//! Resolves the paths in the settings.
//!
//! A path may be relative to the settings file, start with `~`, or be a `file:` URL. Disk volumes may also be
//! comma-separated, as in Hadoop. Release 0.1.0 took all of these literally, so data may be stored in a directory
//! named `~` or `d1,d2`. A path that exists under its literal name therefore keeps that meaning.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ozone_datanode::VolumeFolder;

use crate::Error;

/// Converts the paths in the settings to absolute paths.
pub(crate) struct Resolver {
    /// The directory of the settings file.
    pub base: PathBuf,
    /// The directory that `~` stands for.
    pub home: Option<PathBuf>,
    /// The working directory of the process.
    pub working_directory: PathBuf,
    /// A message for each path that keeps an outdated meaning.
    pub warnings: Vec<String>,
}

/// Returns whether `path` may exist. A path that cannot be examined counts, because it may hold data.
pub(crate) fn may_exist(path: &Path) -> bool {
    !path.symlink_metadata().is_err_and(|error| matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
}

fn strip_file_scheme(text: &str) -> Option<&str> {
    text.split_once(':').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("file")).map(|(_, rest)| rest)
}

/// Returns whether `text` starts like a path that does not depend on the directory of the settings file.
fn is_anchored(text: &str) -> bool {
    let text = text.trim_start();
    text.starts_with(['/', '~']) || strip_file_scheme(text).is_some()
}

/// Returns the path in a `file:` URL, given the text after the scheme.
fn path_of_url(rest: &str) -> Result<&str, &'static str> {
    if rest.contains('%') {
        return Err("`%` in a URL could be literal or an escape; write a plain path");
    }
    let Some(rest) = rest.strip_prefix("//") else { return Ok(rest) };
    let path = rest.strip_prefix("localhost").unwrap_or(rest);
    if path.starts_with('/') { Ok(path) } else { Err("`file://` is followed by a host; write `file:///PATH`") }
}

impl Resolver {
    /// Returns the resolver for the paths in the settings `file`.
    pub fn new(file: Option<&Path>) -> Self {
        let working_directory = std::env::current_dir().unwrap_or_default();
        let directory = file.and_then(Path::parent).unwrap_or(Path::new(""));
        let base = std::path::absolute(directory).unwrap_or_else(|_| working_directory.clone());
        let home = std::env::home_dir().filter(|home| home.is_absolute());
        Self { base, home, working_directory, warnings: Vec::new() }
    }

    /// Returns the absolute path that `text` means, or the reason why its meaning is unclear.
    fn interpret(&self, text: &str) -> Result<PathBuf, String> {
        let text = text.trim();
        let path = match strip_file_scheme(text) {
            Some(rest) => path_of_url(rest)?,
            None if text.contains("://") => return Err("only local paths and `file:` URLs are supported".into()),
            None => text,
        };
        if path.split([',', ';', ' ']).skip(1).any(is_anchored) || path.contains(":/") {
            return Err("it looks like several paths, but only disk volumes form a list, with commas".into());
        }
        if path.starts_with('$') || path.contains("${") {
            return Err("variables are not expanded".into());
        }
        if path.starts_with('[') {
            return Err("only a disk volume has a prefix in brackets, which is [SSD] or [HDD]".into());
        }
        match path.strip_prefix('~') {
            None => Ok(self.base.join(path)),
            Some(rest) if rest.is_empty() || rest.starts_with('/') => {
                let home = self.home.as_ref().ok_or("`~` cannot be expanded, because HOME is not set")?;
                Ok(home.join(rest.trim_start_matches('/')))
            }
            Some(_) => Err("another user's home directory is not expanded; write the full path".into()),
        }
    }

    /// Returns `meaning`, unless `text` exists under its literal name, in which case it returns `literal`.
    fn choose<T: PartialEq>(
        &mut self,
        name: &str,
        text: &str,
        literal: T,
        meaning: Result<T, String>,
    ) -> Result<T, Error> {
        let path = self.base.join(text);
        if meaning.as_ref() == Ok(&literal) || !may_exist(&path) {
            return meaning.map_err(|reason| Error::Settings(format!("{name}: invalid path `{text}`: {reason}")));
        }
        self.warnings.push(format!(
            "{name}: `{text}` is taken literally, because `{}` exists; if that is a mistake, stop the role and move it \
             to the intended location",
            path.display()
        ));
        Ok(literal)
    }

    /// Resolves the path in the setting `name`.
    pub fn path(&mut self, name: &str, path: &mut PathBuf) -> Result<(), Error> {
        let text = path.to_string_lossy().into_owned();
        *path = self.choose(name, &text, self.base.join(&*path), self.interpret(&text))?;
        Ok(())
    }

    /// Resolves a path that release 0.1.0 took as relative to the working directory. That meaning stays if the file
    /// exists only there.
    pub fn path_or_working_directory(&mut self, name: &str, path: &mut PathBuf) -> Result<(), Error> {
        let old = self.working_directory.join(&*path);
        self.path(name, path)?;
        if !may_exist(path) && may_exist(&old) {
            let (from, to) = (old.display(), path.display());
            self.warnings.push(format!("{name}: using `{from}` from the working directory; move it to `{to}`"));
            *path = old;
        }
        Ok(())
    }

    /// Resolves the path of a program. A bare name that is not beside the settings file is left for a search of `PATH`.
    pub fn program(&mut self, name: &str, path: &mut PathBuf) -> Result<(), Error> {
        match path.to_string_lossy().contains('/') || may_exist(&self.base.join(&*path)) {
            true => self.path_or_working_directory(name, path),
            false => Ok(()),
        }
    }

    /// Resolves a setting that is either a URL or a file. A file is rewritten as `file:/PATH`.
    pub fn location(&mut self, name: &str, location: &mut String) -> Result<(), Error> {
        let text = location.trim();
        let is_existing_file =
            text.strip_prefix("file:").is_some_and(|path| Path::new(path).has_root() && may_exist(Path::new(path)));
        *location = if !is_existing_file && (is_anchored(text) || text.starts_with('.')) {
            let path = self.interpret(text);
            let path = path.map_err(|reason| Error::Settings(format!("{name}: invalid path `{text}`: {reason}")))?;
            format!("file:{}", path.display())
        } else {
            text.to_owned()
        };
        Ok(())
    }

    /// Resolves the disk volumes, and splits comma-separated entries.
    pub fn volumes(&mut self, name: &str, volumes: &mut Vec<VolumeFolder>) -> Result<(), Error> {
        for volume in std::mem::take(volumes) {
            let literal = vec![VolumeFolder { path: self.base.join(&volume.path), media: volume.media }];
            let meaning = match self.interpret_volumes(&volume.to_string()) {
                Err(_) if self.has_comma_in_existing_directory(&volume.path) => Ok(literal.clone()),
                meaning => meaning,
            };
            volumes.extend(self.choose(name, &volume.path.to_string_lossy(), literal, meaning)?);
        }
        Ok(())
    }

    /// Returns whether every comma in `path` belongs to the name of an existing directory.
    fn has_comma_in_existing_directory(&self, path: &Path) -> bool {
        let has_comma = |path: &&Path| path.file_name().is_some_and(|name| name.as_encoded_bytes().contains(&b','));
        path.ancestors().find(has_comma).is_some_and(|directory| self.base.join(directory).is_dir())
    }

    fn interpret_volumes(&self, text: &str) -> Result<Vec<VolumeFolder>, String> {
        let entries = text.split(',').map(str::trim).filter(|entry| !entry.is_empty());
        let folders = entries.map(|entry| VolumeFolder::try_from(entry.to_owned()).map_err(|error| error.message));
        let folders = folders.collect::<Result<Vec<_>, _>>()?;
        let anchored = folders.iter().filter(|folder| is_anchored(&folder.path.to_string_lossy())).count();
        if anchored != 0 && anchored != folders.len() {
            // `/mnt/a,b` may be one directory on a disk that is not mounted.
            return Err("the comma could be part of a name or separate two directories; create the directory, or \
                        list each directory separately"
                .into());
        }
        if folders.is_empty() || folders.iter().any(|folder| folder.path.as_os_str().is_empty()) {
            return Err("the directory is missing".into());
        }
        let resolve = |folder: VolumeFolder| {
            Ok(VolumeFolder { path: self.interpret(&folder.path.to_string_lossy())?, media: folder.media })
        };
        folders.into_iter().map(resolve).collect()
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests create the directories that the resolver examines")]
mod tests {
    use super::*;

    fn resolver(base: &Path) -> Resolver {
        let (home, working_directory) = (Some("/home/o3".into()), base.join("work"));
        Resolver { base: base.to_owned(), home, working_directory, warnings: Vec::new() }
    }

    /// Resolves one entry of `datanode.volumes`, and returns the volumes with `BASE` for the settings file's directory.
    fn volumes(resolver: &mut Resolver, text: &str) -> Result<String, String> {
        let mut volumes = vec![VolumeFolder::try_from(text.to_owned()).unwrap()];
        resolver.volumes("datanode.volumes", &mut volumes).map_err(|error| error.to_string())?;
        let paths: Vec<String> = volumes.iter().map(ToString::to_string).collect();
        Ok(paths.join(" + ").replace(resolver.base.to_str().unwrap(), "BASE"))
    }

    #[test]
    fn interprets_hadoop_and_shell_spellings() {
        let base = tempfile::tempdir().unwrap();
        let mut resolver = resolver(base.path());
        for (text, expected) in [
            ("/o3-a", "/o3-a"),
            ("my disk", "BASE/my disk"),
            ("/o3-a,/o3-b", "/o3-a + /o3-b"),
            (" /o3-a ,\n /o3-b,", "/o3-a + /o3-b"),
            ("d1,d2", "BASE/d1 + BASE/d2"),
            ("file:///o3-a,FILE:/o3-b,file://localhost/o3-c", "/o3-a + /o3-b + /o3-c"),
            ("[ssd] file:///o3-a, [DISK]/o3-b,/o3-c", "[SSD]/o3-a + [HDD]/o3-b + /o3-c"),
            ("~/a,[SSD]~/b", "/home/o3/a + [SSD]/home/o3/b"),
        ] {
            assert_eq!(volumes(&mut resolver, text).as_deref(), Ok(expected), "{text}");
        }
        for (text, reason) in [
            ("/o3-a,b", "part of a name"),
            ("/o3-a /o3-b", "several paths"),
            ("/o3-a;/o3-b", "several paths"),
            ("/o3-a:/o3-b", "several paths"),
            ("/o3-a,[TAPE]/o3-b", "invalid media type"),
            ("file://o3-a/b", "followed by a host"),
            ("file:///o3%20a", "literal or an escape"),
            ("hdfs://h/a", "only local paths"),
            ("~bob/a", "another user's"),
            ("$HOME/a", "variables"),
            ("/o3-${user.name}", "variables"),
            ("[SSD]/o3-a,[SSD]", "part of a name"),
            (",", "missing"),
        ] {
            let error = volumes(&mut resolver, text).unwrap_err();
            assert!(error.starts_with("datanode.volumes: ") && error.contains(reason), "{text}: {error}");
        }
        for (text, reason) in [("/o3-a,/o3-b", "several paths"), ("[SSD]/o3-a", "only a disk volume")] {
            let error = resolver.path("om.data", &mut text.into()).unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
        assert_eq!(resolver.warnings, Vec::<String>::new());
        resolver.home = None;
        assert!(volumes(&mut resolver, "~/a").unwrap_err().contains("HOME is not set"));
    }

    #[test]
    fn existing_literal_directory_keeps_its_data() {
        for text in ["d1,d2", "file:///x", "~/x", "~bob", "$HOME/x", "a,/b", "d1 "] {
            let base = tempfile::tempdir().unwrap();
            let (mut resolver, literal) = (resolver(base.path()), base.path().join(text));
            std::fs::create_dir_all(&literal).unwrap();
            assert_eq!(volumes(&mut resolver, &format!("[SSD]{text}")), Ok(format!("[SSD]BASE/{text}")));
            let mut path = PathBuf::from(text);
            resolver.path("om.data", &mut path).unwrap();
            assert_eq!(path, literal);
            assert!(resolver.warnings[0].contains("is taken literally"), "{text}");
        }
        let base = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(base.path().join("a,b")).unwrap();
        let new_volume = base.path().join("a,b/new").display().to_string();
        assert_eq!(volumes(&mut resolver(base.path()), &new_volume).as_deref(), Ok("BASE/a,b/new"));
    }

    #[test]
    fn topology_files_are_found_beside_the_settings_or_in_the_working_directory() {
        let base = tempfile::tempdir().unwrap();
        let mut resolver = resolver(base.path());
        for name in ["work/old", "work/both", "both"] {
            std::fs::create_dir_all(base.path().join(name)).unwrap();
        }
        for (text, expected) in [("new", "new"), ("both", "both"), ("old", "work/old")] {
            let mut path = PathBuf::from(text);
            resolver.path_or_working_directory("scm.topology_table", &mut path).unwrap();
            assert_eq!(path, base.path().join(expected));
        }
        assert_eq!(resolver.warnings.len(), 1);
        for (text, expected) in [("in-path", "in-path".into()), ("both", base.path().join("both"))] {
            let mut path = PathBuf::from(text);
            resolver.program("scm.topology_script", &mut path).unwrap();
            assert_eq!(path, expected);
        }
    }

    #[test]
    fn location_is_a_url_or_an_absolute_file() {
        for (text, expected) in [
            ("", ""),
            (" https://kms:9600/kms ", "https://kms:9600/kms"),
            ("file:/o3/keys", "file:/o3/keys"),
            ("file:///o3/keys", "file:/o3/keys"),
            ("/o3/keys", "file:/o3/keys"),
            ("file:keys", "file:/etc/o3/keys"),
            ("file:~/keys", "file:/home/o3/keys"),
        ] {
            let mut location = text.to_owned();
            resolver(Path::new("/etc/o3")).location("s3.kms", &mut location).unwrap();
            assert_eq!(location, expected);
        }
    }
}
