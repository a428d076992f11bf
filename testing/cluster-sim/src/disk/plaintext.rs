//! No disk may receive the plaintext of encrypted data or of a stored secret (I11), even in a temporary file.

use std::io::IoSlice;
use std::path::Path;
use std::sync::LazyLock;

use memchr::memmem::Finder;
use ozone_sim_os::Process;

use crate::report;

/// The text that such plaintext contains, and no other data does.
pub const MARKER: &str = "PLAINTXT";

/// Reports a violation if a write to the device at `mount_point` contains the marker.
pub(super) fn forbid(slices: &[IoSlice<'_>], mount_point: &Path) {
    if slices.iter().any(|slice| is_marked(slice)) {
        let (process, device) = (Process::current().name(), mount_point.display());
        report::violation("I11", format_args!("{process} wrote plaintext to the disk at `{device}`"));
    }
}

fn is_marked(bytes: &[u8]) -> bool {
    static FINDER: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(MARKER));
    FINDER.find(bytes).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::content::Content;

    #[test]
    fn finds_any_71_bytes_of_secret_content_and_no_other_content() {
        let content = Content { seed: 7, length: 1000 };
        assert!(!is_marked(&content.bytes(0..content.length)));
        assert!((0..900).all(|start| is_marked(&content.secret().bytes(start..start + 71))));
    }
}
