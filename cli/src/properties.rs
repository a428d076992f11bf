//! `-D NAME=VALUE` and `--conf FILE`, with which scripts for Apache Ozone and Hadoop set properties.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use anyhow::{Result, bail, ensure};
use clap::Args;
use quick_xml::Reader;
use quick_xml::escape::unescape;
use quick_xml::events::Event;

use crate::apache;
use crate::exit::Usage;

/// LIMIT: bytes in the file of `--conf`.
const FILE_MAX: u64 = 4 << 20;

pub const DEFAULT_FS: &str = "fs.defaultFS";
pub const UMASK: &str = "fs.permissions.umask-mode";
pub const SHARED_TMP: &str = "ozone.om.enable.ofs.shared.tmp.dir";
const TRASH: &str = "fs.trash.interval";
const OZONE_TRASH: &str = "ozone.fs.trash.interval";

/// The properties that take effect. A name that ends with a dot is a prefix.
const SUPPORTED: [&str; 15] = [
    "client.",
    "ozone.om.address",
    "ozone.om.address.",
    "ozone.om.nodes.",
    "ozone.om.service.ids",
    "ozone.scm.client.address",
    "ozone.scm.names",
    "ozone.scm.address.",
    "ozone.scm.nodes.",
    "ozone.scm.service.ids",
    DEFAULT_FS,
    UMASK,
    SHARED_TMP,
    TRASH,
    OZONE_TRASH,
];

/// The properties that choose the classes, buffers and retries of the Java client. No result depends on them.
const WITHOUT_EFFECT: [&str; 9] = [
    "fs.ofs.impl",
    "fs.o3fs.impl",
    "io.file.buffer.size",
    "ipc.client.connect.",
    "ozone.client.datastream.",
    "ozone.client.failover.",
    "ozone.client.stream.buffer.",
    "ozone.fs.datastream.",
    "ozone.replication.allowed-configs",
];

/// The properties that choose the replication of new keys.
const REPLICATION: [&str; 3] = ["ozone.replication", "ozone.replication.type", "dfs.replication"];

type Values = BTreeMap<String, String>;

// As in Hadoop, these options precede the subcommand.
#[derive(Args, Clone, Debug)]
pub struct Properties {
    /// Set a `client.*` setting or a property of Apache Ozone, before the subcommand; can be repeated
    #[arg(short = 'D', long = "set", value_name = "NAME=VALUE", value_parser = parse_property)]
    properties: Vec<(String, String)>,
    /// Read addresses and service IDs from an ozone-site.xml, before the subcommand (also `-conf`)
    #[arg(long = "conf", value_name = "FILE", value_parser = read_site_file)]
    site_files: Vec<Values>,
    #[arg(long = "default-conf", hide = true, value_parser = read_site_file, default_values = default_site_files())]
    default_files: Vec<Values>,
}

/// Returns the files that Apache Ozone's commands would read, if its behaviour is selected.
fn default_site_files() -> impl Iterator<Item = &'static OsStr> {
    static FILES: LazyLock<Vec<PathBuf>> = LazyLock::new(|| {
        let directory = std::env::var_os("OZONE_CONF_DIR").filter(|name| apache::is_selected() && !name.is_empty());
        let files = directory.map(|it| ["core-site.xml", "ozone-site.xml"].map(|name| Path::new(&it).join(name)));
        files.into_iter().flatten().filter(|file| file.exists()).collect()
    });
    FILES.iter().map(|file| file.as_os_str())
}

fn is_listed(list: &[&str], name: &str) -> bool {
    list.iter().any(|entry| *entry == name || entry.ends_with('.') && name.starts_with(entry))
}

/// Returns whether a property takes effect.
pub fn is_supported(name: &str) -> bool {
    is_listed(&SUPPORTED, name)
}

fn parse_property(text: &str) -> Result<(String, String)> {
    let Some((name, value)) = text.split_once('=') else { bail!("expected NAME=VALUE") };
    ensure!(!REPLICATION.contains(&name), "`{name}` is not supported; use --replication of the bucket or of `key put`");
    ensure!(is_supported(name) || is_listed(&WITHOUT_EFFECT, name), "the property `{name}` is not supported");
    Ok((name.to_owned(), value.trim().to_owned()))
}

fn read_site_file(path: &str) -> Result<Values> {
    parse_site_file(&ozone_common::text::read_file(Path::new(path), FILE_MAX)?)
}

/// Parses a Hadoop configuration file. It also configures servers, so it may have any property.
fn parse_site_file(text: &str) -> Result<Values> {
    let mut reader = Reader::from_str(text);
    let mut values = Values::new();
    reader.config_mut().expand_empty_elements = true;
    let mut name = String::new();
    let mut value = String::new();
    let mut content = String::new();
    loop {
        match reader.read_event()? {
            Event::Start(_) => content.clear(),
            Event::Text(part) => content += &part,
            Event::CData(part) => content += &part,
            Event::GeneralRef(entity) => content += &unescape(&format!("&{};", &*entity))?,
            Event::End(tag) => match tag.local_name().as_ref() {
                "name" => name = content.trim().to_owned(),
                "value" => value = content.trim().to_owned(),
                "property" if is_supported(&name) && value.contains("${") => {
                    bail!("the value of `{name}` has a variable, which is not supported")
                }
                "property" => drop(values.insert(std::mem::take(&mut name), std::mem::take(&mut value))),
                "include" => bail!("XInclude is not supported; repeat --conf for each file"),
                "configuration" => return Ok(values),
                _ => {}
            },
            Event::Eof => bail!("expected a complete <configuration> element; for O3's own settings, use --config"),
            _ => {}
        }
    }
}

impl Properties {
    /// Returns the properties that are not empty. `-D` overrides the files, and a later value an earlier one.
    fn all(&self) -> BTreeMap<&str, &str> {
        let files = self.default_files.iter().chain(&self.site_files);
        let pairs = files.flatten().chain(self.properties.iter().map(|(name, value)| (name, value)));
        let mut all: BTreeMap<_, _> = pairs.map(|(name, value)| (name.as_str(), value.as_str())).collect();
        all.retain(|_, value| !value.is_empty());
        all
    }

    /// Returns the value of a property.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.all().get(name).copied()
    }

    /// Returns whether deletes must use the trash. A malformed interval counts as enabled, which loses nothing.
    pub fn has_trash(&self) -> bool {
        [TRASH, OZONE_TRASH].iter().filter_map(|name| self.get(name)).any(|minutes| minutes.parse() != Ok(0.0))
    }

    /// Returns a property of the files that would change a result in Ozone, but is not applied.
    pub fn unapplied(&self) -> Option<&'static str> {
        REPLICATION.into_iter().find(|name| self.get(name).is_some())
    }

    /// Returns the `[client]` settings that the properties stand for.
    ///
    /// # Errors
    /// Fails if they have the addresses of several clusters, because a command knows only one.
    pub fn settings(&self) -> Result<Vec<(String, String)>, Usage> {
        let all = self.all();
        let mut settings = Vec::new();
        let mut ids = Vec::new();
        for (role, single) in [("om", &["address"][..]), ("scm", &["client.address", "names"])] {
            let get = |name: &str| all.get(format!("ozone.{role}.{name}").as_str()).copied();
            let listed: Vec<&str> = get("service.ids").iter().flat_map(|ids| ids.split(',')).map(str::trim).collect();
            let prefix = format!("ozone.{role}.address.");
            let members = all.iter().filter_map(|(name, address)| {
                let (service, _node) = name.strip_prefix(&prefix)?.rsplit_once('.')?;
                (listed.is_empty() || listed.contains(&service)).then_some((service, *address))
            });
            let (services, mut addresses): (BTreeSet<&str>, Vec<&str>) = members.unzip();
            if services.len() > 1 {
                let names = Vec::from_iter(services).join(", ");
                return Err(Usage(format!(
                    "{names} are separate clusters; choose one: -D ozone.{role}.service.ids=ID"
                )));
            }
            if addresses.is_empty() {
                addresses.extend(single.iter().find_map(|name| get(name)));
                ids.extend(listed);
            }
            ids.extend(services);
            settings.push((format!("client.{role}_addresses"), addresses.join(",")));
        }
        settings.push(("client.service_ids".to_owned(), ids.join(",")));
        settings.retain(|(_, value)| !value.is_empty());
        settings.extend(self.properties.iter().filter(|(name, _)| name.starts_with("client.")).cloned());
        Ok(settings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(pairs: &str) -> Result<String> {
        let properties = pairs.split(' ').map(parse_property).collect::<Result<_>>()?;
        let settings = Properties { properties, site_files: Vec::new(), default_files: Vec::new() }.settings()?;
        Ok(settings.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn properties_become_settings_or_are_refused_by_name() {
        let two = "ozone.om.address.a.1=h1 ozone.om.address.a.2=h2 ozone.om.address.b.1=h3";
        for (pairs, expected) in [
            ("io.file.buffer.size=1", Ok("")),
            ("ozone.om.address=a ozone.om.address=b", Ok("client.om_addresses=b")),
            ("ozone.scm.names=s client.ca_file=f", Ok("client.scm_addresses=s client.ca_file=f")),
            ("ozone.om.service.ids=a,b ozone.scm.service.ids=c", Ok("client.service_ids=a,b,c")),
            (&format!("{two} ozone.om.service.ids=a,c"), Ok("client.om_addresses=h1,h2 client.service_ids=a")),
            (two, Err("a, b are separate clusters")),
            ("ozone.replication=1", Err("`ozone.replication` is not supported")),
            ("ozone.om.addresses=a", Err("`ozone.om.addresses` is not supported")),
            ("word", Err("NAME=VALUE")),
        ] {
            match expected {
                Ok(text) => assert_eq!(settings(pairs).unwrap(), text),
                Err(text) => assert!(settings(pairs).unwrap_err().to_string().contains(text), "{pairs}"),
            }
        }
    }

    #[test]
    fn reads_only_complete_site_files() {
        let file = |body: &str| parse_site_file(&format!("<?xml version='1.0'?><configuration>{body}</configuration>"));
        let values = file(
            "<property><value>\n a&amp;<!-- no --><![CDATA[<b]]> </value><name>x</name><final>true</final></property>\
             <property><name>y</name><value/></property>",
        );
        assert_eq!(Vec::from_iter(values.unwrap()), [("x".into(), "a&<b".into()), ("y".into(), String::new())]);
        assert!(file("<xi:include href='more.xml'/>").is_err());
        assert!(file("<property><name>fs.defaultFS</name><value>${other}</value></property>").is_err());
        for text in ["", "[client]", "<configuration><property>"] {
            assert!(parse_site_file(text).is_err(), "{text}");
        }
    }
}
