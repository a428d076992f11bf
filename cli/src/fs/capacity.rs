//! `ozone fs -df`: shows the capacity and free space of the cluster's disks, in the format of `hdfs dfs -df`.

use std::io::{self, Write};
use std::process::ExitCode;

use anyhow::Result;
use ozone_client::proto::om::v1::{Capacity, GetCapacity};

use super::{FsShell, address, visit};
use crate::render::{self, Column};

/// Prints one line for each of `paths`. All paths are in the same filesystem, which is the whole cluster.
pub async fn show(shell: &FsShell, paths: &[String], human: bool) -> Result<ExitCode> {
    let Capacity { total: size, used, available } =
        shell.fs.client().get_capacity(&shell.context(), GetCapacity {}).await?;
    let mut rows = Vec::new();
    let code = visit::each(shell, paths, false, async |item| {
        let origin = Some(address::split(&item.path).0).filter(|origin| !origin.is_empty()).unwrap_or("ofs:///");
        let [size_text, used_text, available_text] =
            [size, used, available].map(|bytes: u64| if human { format_size(bytes) } else { bytes.to_string() });
        let percent = format!("{:.0}%", used as f64 * 100.0 / size.max(1) as f64);
        rows.push(vec![render::name(origin.as_bytes()), size_text, used_text, available_text, percent]);
        Ok(())
    })
    .await?;
    if !rows.is_empty() {
        let numbers = ["Size", "Used", "Available", "Use%"].map(Column::Number);
        let columns = [&[Column::Text("Filesystem")][..], &numbers].concat();
        write!(io::stdout(), "{}", render::table(&columns, rows))?;
    }
    Ok(code)
}

/// Formats a size as Hadoop does, such as `512`, `2 K` or `1.5 G`.
pub fn format_size(bytes: u64) -> String {
    let power = bytes.max(1).ilog2() as usize / 10;
    let unit = 1_u64 << (10 * power);
    let prefix = ["", "K", "M", "G", "T", "P", "E"][power];
    match power {
        0 => bytes.to_string(),
        _ if bytes.is_multiple_of(unit) => format!("{} {prefix}", bytes / unit),
        _ => format!("{:.1} {prefix}", bytes as f64 / unit as f64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_sizes_like_hadoop() {
        let sizes = [0, 1023, 2048, 3 << 29, u64::MAX].map(format_size);
        assert_eq!(sizes, ["0", "1023", "2 K", "1.5 G", "16.0 E"]);
    }
}
