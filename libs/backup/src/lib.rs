//! The format and the storage of metadata backups.
