//! Records which source names each setting.

use std::fmt;

use ozone_common::config::{Sources, load};
use serde::Serialize;
use toml::{Table, Value};

use crate::Error;

/// The source of a setting's effective value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Origin {
    /// The built-in default.
    Default,
    /// Computed from other settings or from the machine.
    Derived,
    /// The default that was chosen at the creation of the cluster, and that the SCM stores.
    Init,
    /// The settings file.
    File,
    /// An `OZONE__SECTION__KEY` variable.
    Environment,
    /// A `--set` flag.
    Flag,
    /// The value that an admin has stored with `ozone admin config set`.
    Cluster,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Default => "default",
            Self::Derived => "derived",
            Self::File => "file",
            Self::Environment => "environment",
            Self::Flag => "flag",
            Self::Init => "init",
            Self::Cluster => "cluster",
        })
    }
}

/// The settings that each source names, in decreasing order of precedence.
pub struct Origins([(Origin, Table); 3]);

impl Origins {
    /// Reads each source separately.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is not TOML.
    pub fn load(sources: &Sources) -> Result<Self, Error> {
        Ok(Self([
            (Origin::Flag, load(&Sources { flags: sources.flags.clone(), ..Sources::default() })?),
            (Origin::Environment, load(&Sources { env: sources.env.clone(), ..Sources::default() })?),
            (Origin::File, load(&Sources { file: sources.file.clone(), ..Sources::default() })?),
        ]))
    }

    /// Returns the source with the highest precedence that names a setting such as `om.rpc_bind`.
    pub fn source(&self, name: &str) -> Option<Origin> {
        self.0.iter().find(|(_, table)| names(table, name)).map(|(origin, _)| *origin)
    }

    /// Returns whether the file, the environment or a flag names a setting such as `om.rpc_bind`.
    pub fn is_set(&self, name: &str) -> bool {
        self.source(name).is_some()
    }
}

fn names(table: &Table, name: &str) -> bool {
    let Some((section, rest)) = name.split_once('.') else { return table.contains_key(name) };
    match table.get(section) {
        Some(Value::Table(inner)) => names(inner, rest),
        // A variable or flag can set a whole section, as an inline table.
        Some(Value::String(text)) => {
            format!("v = {text}").parse::<Table>().is_ok_and(|table| names(&table, &format!("v.{rest}")))
        }
        _ => false,
    }
}
