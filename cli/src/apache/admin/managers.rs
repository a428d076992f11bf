//! Apache Ozone's output for `ozone admin om`, `scm` and `safemode`.

use std::io;

use comfy_table::{Table, presets};
use ozone_client::proto::om::v1::OpenFileInfo;
use ozone_client::proto::scm::v1::SafeModeRule;
use ozone_common::{Error, ErrorCode};
use serde_json::{Map, Value, json};

use super::{ip_address, lines};
use crate::connect::Manager;
use crate::render::{self, Output};

/// The ID, the address and the role of a member of a group.
pub type Member<'a> = (String, &'a str, &'a str);

fn split(address: &str) -> (&str, &str) {
    address.rsplit_once(':').unwrap_or((address, ""))
}

/// Returns the fields of a member.
pub fn member_fields(address: &str, role: &str) -> Value {
    json!({ "hostname": split(address).0, "serverRole": role, "raftPeerRole": role })
}

/// Prints `roles`.
pub fn show_roles(output: Output, manager: Manager, members: &[Member<'_>], as_table: bool) -> io::Result<()> {
    let mut oms = Vec::new();
    let mut scms = Map::new();
    let mut text = Vec::new();
    let mut table = Table::new();
    for (id, address, role) in members {
        let (host, port) = split(address);
        if manager == Manager::Om {
            oms.push(json!({ id: { "serverRole": role, "hostname": host } }));
            text.push(format!("{id} : {role} ({host})"));
            table.add_row([host, id, role]);
        } else {
            let ip = ip_address(host).unwrap_or_default();
            // The key is the host, but a sole manager runs several members.
            let key = if scms.contains_key(host) { address } else { host };
            scms.insert(key.into(), json!({ "address": address, "raftPeerRole": role, "ID": id, "InetAddress": ip }));
            text.push(format!("{address}:{role}:{id}:{ip}"));
            table.add_row([host, port, role, id, &ip]);
        }
    }
    let (json, title, header): (Value, _, &[&str]) = match manager {
        Manager::Om => (oms.into(), "Ozone", &["Host Name", "Node ID", "Role"]),
        Manager::Scm => (scms.into(), "Storage Container", &["Host Name", "Port", "Role", "Node ID", "Host Address"]),
    };
    table.load_style(presets::ASCII_FULL_CONDENSED);
    table.set_header(header);
    output.show(&json, || if as_table { format!("{title} Manager Roles\n{table}") } else { lines(text) })
}

/// Formats the result of `transfer`.
pub fn transferred(to: Option<&str>) -> String {
    format!("Transfer leadership successfully to {}.", to.unwrap_or("random node"))
}

/// Formats the rules of `safemode status`, which Ozone prints only if `verbose`.
pub fn safe_mode_rules(rules: &[SafeModeRule], verbose: bool) -> String {
    let line = |rule: &SafeModeRule| format!("validated:{}, {}, {}", rule.satisfied, rule.name, rule.status);
    lines(rules.iter().filter(|_| verbose).map(line))
}

/// Formats the result of `lease recover`.
pub fn lease_recovery(path: &str, outcome: Result<(), Error>) -> Result<String, Error> {
    match outcome {
        Ok(()) => Ok(format!("Lease recovery SUCCEEDED on {}", render::name(path.as_bytes()))),
        Err(Error { code: code @ ErrorCode::KeyNotFound, .. }) => {
            Err(Error::new(code, format!("Key:{path} not found")))
        }
        Err(error) => Err(error),
    }
}

/// Returns the JSON and the text of `list-open-files`. `next` is the position of the next page.
pub fn open_files(files: &[OpenFileInfo], prefix: &str, limit: u32, next: Option<&str>) -> (Value, String) {
    let prefix = render::name(prefix.as_bytes());
    let mut text = format!("Showing {} open files (limit {limit}) under path prefix:\n  {prefix}\n\n", files.len());
    text += "Client ID\t\tCreation time\tHsync'ed\tOpen File Path\n";
    let mut keys = Vec::new();
    for OpenFileInfo { bucket, path, lease, opened_ms, length, .. } in files {
        let address = bucket.clone().unwrap_or_default();
        let info = json!({
            "volumeName": address.volume,
            "bucketName": address.bucket,
            "keyName": String::from_utf8_lossy(path),
            "dataSize": length,
            "creationTime": opened_ms,
            "hsync": *length > 0,
        });
        keys.push(json!({ "keyInfo": info, "clientId": lease }));
        let synced = if *length > 0 { "Yes" } else { "No" };
        let path = render::name(path);
        text += &format!("{lease}\t{opened_ms}\t{synced}\t\t/{}/{}/{path}\n", address.volume, address.bucket);
    }
    let mut json = json!({ "openKeys": keys, "hasMore": next.is_some() });
    if let Some(next) = next {
        json["contToken"] = next.into();
        text += &format!("\nContinue with:\n  ozone admin om lof --length={limit} --prefix={prefix} --start={next}\n");
    }
    (json, text)
}

#[cfg(test)]
mod tests {
    use ozone_client::proto::om::v1::BucketAddress;

    use super::*;

    #[test]
    fn truncated_list_of_open_files_has_a_token() {
        let bucket = Some(BucketAddress { volume: "v".into(), bucket: "b".into() });
        let file = OpenFileInfo { bucket, path: "f".into(), lease: 7, opened_ms: 5, length: 1, ..Default::default() };
        let (json, text) = open_files(&[file], "/", 1, Some("3/7"));
        assert_eq!((&json["contToken"], &json["openKeys"][0]["keyInfo"]["keyName"]), (&json!("3/7"), &json!("f")));
        assert!(text.contains("\n7\t5\tYes\t\t/v/b/f\n") && text.ends_with("--start=3/7\n"), "{text}");
    }
}
