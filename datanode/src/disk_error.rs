//! Classifies disk errors: a full disk, and conditions that are only temporary.

use std::io;

use ozone_common::{Error, ErrorCode};

/// Returns whether the error is temporary, so that the disk volume stays in use: the disk is full, the process has
/// too many open files, or an earlier one still has the volume open.
pub(crate) fn is_transient(error: &Error) -> bool {
    matches!(error.code, ErrorCode::DiskFull | ErrorCode::Overloaded)
}

/// Returns whether the process or the system has reached its limit of open files.
pub(crate) fn is_too_many_open_files(error: &io::Error) -> bool {
    let code = error.raw_os_error();
    [rustix::io::Errno::MFILE, rustix::io::Errno::NFILE].iter().any(|errno| code == Some(errno.raw_os_error()))
}

/// Returns whether the disk is full or the user's disk quota is exceeded.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns whether the error may come from a faulty disk or file system, and not from a limit, a missing file or an
/// unsupported request.
pub(crate) fn is_device_fault(error: &io::Error) -> bool {
    use io::ErrorKind::{AlreadyExists, NotADirectory, NotFound, PermissionDenied, UnexpectedEof, Unsupported};
    let is_refusal = matches!(
        error.kind(),
        NotFound | NotADirectory | AlreadyExists | PermissionDenied | UnexpectedEof | Unsupported
    );
    !is_refusal && !is_full(error) && !is_too_many_open_files(error)
}
