//! Reads a profile from AWS's shared credentials and config files (AWS SDKs and Tools Reference Guide, "Shared config
//! and credentials files").

use std::collections::HashMap;
use std::io;
use std::path::Path;

use configparser::ini::Ini;
use ozone_common::Error;

/// LIMIT: maximum size of a file of credentials, in bytes.
pub(super) const FILE_MAX: u64 = 1 << 20;

/// The settings of one section of an INI file, without those that are empty.
pub(super) type Section = HashMap<String, String>;

/// Parses an INI file, and returns the first of the sections `names` that it contains.
pub(super) fn section(path: &Path, text: String, names: &[&str]) -> Result<Option<Section>, Error> {
    let mut ini = Ini::new_cs();
    // A secret may contain `#` and `;`. An indented line belongs to a nested setting, such as `s3`.
    ini.set_inline_comment_symbols(Some(&[]));
    ini.set_multiline(true);
    // The parser's errors contain a line number, but no text of the file.
    let mut sections =
        ini.read(text).map_err(|error| Error::invalid(format!("failed to parse `{}`: {error}", path.display())))?;
    let settings = names.iter().find_map(|name| sections.remove(*name));
    Ok(settings.map(|settings| {
        let values = settings.into_iter().filter_map(|(name, value)| Some((name.to_ascii_lowercase(), value?)));
        values.filter(|(_, value)| !value.is_empty()).collect()
    }))
}

/// Returns the sections of the profile `name` that exist, with their files, in order of precedence.
pub(super) fn find<'a>(
    name: &str,
    credentials_file: Option<&'a Path>,
    config_file: Option<&'a Path>,
) -> Result<Vec<(&'a Path, Section)>, Error> {
    let prefixed = format!("profile {name}");
    let in_config = if name == "default" { vec![prefixed.as_str(), name] } else { vec![prefixed.as_str()] };
    let mut found = Vec::new();
    for (path, names) in [(credentials_file, vec![name]), (config_file, in_config)] {
        let Some(path) = path else { continue };
        match ozone_common::text::read_file(path, FILE_MAX) {
            Ok(text) => found.extend(section(path, text, &names)?.map(|section| (path, section))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(Error::invalid(format!("failed to read `{}`: {error}", path.display()))),
        }
    }
    Ok(found)
}
