//! Classifies disk errors: unreadable data, a full disk, and conditions that are only temporary.

use std::io;

use ozone_common::{Error, ErrorCode};

/// Whether an error says that the disk does not give what was written.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    // Of a bad sector Linux says EIO to reads through its page cache, and ENODATA to direct ones; EILSEQ where the disk's own checksum is wrong.
    use rustix::io::Errno;
    [Errno::IO, Errno::NODATA, Errno::ILSEQ].iter().any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}

/// Whether a disk volume stays in use after an error of it, since that passes: the disk is full, or this process has too many files open.
pub(crate) fn will_pass(error: &Error) -> bool {
    matches!(error.code, ErrorCode::DiskFull | ErrorCode::Overloaded)
}

/// Whether an error says that this process, or the machine, has as many files open as it may.
pub(crate) fn is_out_of_files(error: &io::Error) -> bool {
    let code = error.raw_os_error();
    [rustix::io::Errno::MFILE, rustix::io::Errno::NFILE].iter().any(|errno| code == Some(errno.raw_os_error()))
}

/// Whether an error says that there is no space, or none left for this user.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
