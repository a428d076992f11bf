//! The keys that make up a table or view, for the OM, which protects them, and for tools that restore them.

use std::collections::BTreeSet;

use crate::error::{Result, ensure, invalid};
use crate::metadata::Kind;
use crate::names::{Identifier, Namespace, ROOT, key_of, path_of};
use crate::namespaces::PROPERTIES;
use crate::pointer::{Footprint, LABELLED, LOCATIONS_MAX, POINTER_MAX, Pointer};

/// The name of a table or view, with its namespace.
#[derive(Clone)]
pub struct TableName(Identifier);

impl TableName {
    /// The directory that contains all pointers.
    pub const CATALOG: &str = ROOT;

    /// Parses `NAMESPACE.NAME`. As in Spark's SQL, backticks quote a part that has a dot, and a doubled one is literal.
    ///
    /// # Errors
    /// `BadRequest` if the text is no valid name.
    pub fn parse(text: &str) -> Result<Self> {
        let mut levels = Vec::new();
        let mut name = String::new();
        let mut is_quoted = false;
        let mut letters = text.chars().peekable();
        while let Some(letter) = letters.next() {
            match letter {
                '`' if is_quoted && letters.next_if_eq(&'`').is_some() => name.push('`'),
                '`' => is_quoted = !is_quoted,
                '.' if !is_quoted => levels.push(std::mem::take(&mut name)),
                _ => name.push(letter),
            }
        }
        ensure!(!is_quoted && !levels.is_empty(), "expected NAMESPACE.TABLE, with backticks around a part with a dot");
        let id = Identifier { namespace: Namespace(levels), name };
        id.check().map(|()| Self(id))
    }

    /// Returns the name whose pointer is `key`, or `None` for any other key.
    pub fn of_pointer(key: &str) -> Option<Self> {
        Identifier::of_pointer(key).map(Self)
    }

    /// Returns the key of the pointer.
    pub fn pointer(&self) -> String {
        self.0.pointer()
    }

    /// Returns the directory and the key of the properties of each namespace above the name, outermost first.
    pub fn namespaces(&self) -> impl Iterator<Item = (String, String)> {
        let levels = &self.0.namespace.0;
        let directories = (1..=levels.len()).map(|count| Namespace(levels[..count].to_vec()).directory());
        directories.map(|directory| (directory.clone(), directory + PROPERTIES))
    }
}

/// Formats the name as [`TableName::parse`] reads it.
impl std::fmt::Display for TableName {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let quote = |part: &String| match part.contains(['.', '`']) {
            true => format!("`{}`", part.replace('`', "``")),
            false => part.clone(),
        };
        out.write_str(&self.0.namespace.0.iter().chain([&self.0.name]).map(quote).collect::<Vec<_>>().join("."))
    }
}

/// Leaves out a location that is not in the warehouse. The catalog serves no file there, and its entry must remain
/// removable.
fn directories(warehouse: &str, locations: &BTreeSet<String>) -> BTreeSet<String> {
    let paths = locations.iter().take(LOCATIONS_MAX).filter_map(|url| path_of(warehouse, url).ok());
    paths.map(|path| format!("{path}/")).collect()
}

/// A table or view, as its pointer describes it.
pub struct StoredTable(Pointer);

impl StoredTable {
    /// LIMIT: bytes in a pointer.
    pub const POINTER_MAX: usize = POINTER_MAX;
    /// LIMIT: the locations of a table.
    pub const LOCATIONS_MAX: usize = LOCATIONS_MAX;

    /// Returns the [directories](Self::directories) that a pointer's content type names, or `None` if it has no label
    /// with locations.
    pub fn labelled_directories(warehouse: &str, content_type: &str) -> Option<BTreeSet<String>> {
        Some(directories(warehouse, &Footprint::of_label(content_type.strip_prefix(LABELLED)?)?.1))
    }

    /// Returns the keys of its locations in the warehouse, which end in `/`.
    pub fn directories(&self, warehouse: &str) -> BTreeSet<String> {
        directories(warehouse, &self.0.locations)
    }

    /// Parses a pointer.
    ///
    /// # Errors
    /// `BadRequest` if the data is no pointer.
    pub fn parse(data: &[u8]) -> Result<Self> {
        Pointer::parse(data).map(Self).map_err(|error| invalid(format_args!("the pointer is damaged: {error}")))
    }

    /// Returns `table` or `view`.
    pub fn kind(&self) -> &'static str {
        if self.0.kind == Kind::Table { "table" } else { "view" }
    }

    /// Returns the ID, which a rename does not change.
    pub fn uuid(&self) -> &str {
        &self.0.uuid
    }

    /// Returns the key of the current metadata file.
    ///
    /// # Errors
    /// `BadRequest` if it is outside the warehouse.
    pub fn metadata_key(&self, warehouse: &str) -> Result<&str> {
        key_of(warehouse, &self.0.metadata_location)
    }

    /// Returns the paths that hold its files, of which none is inside another. They are directories, which end in `/`,
    /// and the metadata file if a registration has left it elsewhere.
    ///
    /// # Errors
    /// `BadRequest` if a location is outside the warehouse.
    pub fn paths(&self, warehouse: &str) -> Result<Vec<String>> {
        ensure!(self.0.locations.len() <= LOCATIONS_MAX, "the pointer has more than {LOCATIONS_MAX} locations");
        let directories = self.0.locations.iter().map(|url| Ok(format!("{}/", path_of(warehouse, url)?)));
        let mut paths = directories.collect::<Result<Vec<_>>>()?;
        paths.push(self.metadata_key(warehouse)?.to_owned());
        paths.sort_unstable();
        paths.dedup_by(|inner, outer| outer.ends_with('/') && inner.starts_with(outer.as_str()));
        Ok(paths)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_map_to_pointers_and_back() {
        for (text, key) in [("sales.orders", "sales/orders"), ("a b.`c.d`.`e``f`", "a~20b/c~2Ed/e~60f")] {
            let pointer = TableName::parse(text).unwrap().pointer();
            assert_eq!(pointer, format!(".ozone-catalog/{key}.json"));
            assert_eq!(TableName::of_pointer(&pointer).unwrap().to_string(), text);
        }
        for invalid in ["orders", "sales.", ".orders", "a.`b", "a.`..`"] {
            assert!(TableName::parse(invalid).is_err(), "{invalid}");
        }
        for other in [".ozone-catalog/a/.properties", ".ozone-catalog/t.json", ".ozone-catalog/a b/t.json", "a/t.json"]
        {
            assert!(TableName::of_pointer(other).is_none(), "{other}");
        }
        let properties: Vec<_> = TableName::parse("a.b.t").unwrap().namespaces().map(|(_, key)| key).collect();
        assert_eq!(properties, [".ozone-catalog/a/.properties", ".ozone-catalog/a/b/.properties"]);
    }

    #[test]
    fn paths_do_not_overlap_and_stay_in_the_warehouse() {
        let paths = |metadata: &str, locations: &[&str]| {
            let pointer =
                json!({ "kind": "table", "uuid": "u", "metadata-location": metadata, "locations": locations });
            StoredTable::parse(pointer.to_string().as_bytes())?.paths("lake")
        };
        let nested = ["s3://lake/t/data", "s3://lake/t-2", "s3a://lake/t", "s3://lake/t"];
        assert_eq!(paths("s3://lake/t/metadata/1.json", &nested).unwrap(), ["t-2/", "t/"]);
        assert_eq!(paths("s3://lake/old/1.json", &["s3://lake/t"]).unwrap(), ["old/1.json", "t/"]);
        for outside in ["s3://other/t", "s3://lake/", "s3://lake/.ozone-catalog"] {
            assert!(paths("s3://lake/t/1.json", &[outside]).is_err(), "{outside}");
        }
    }
}
