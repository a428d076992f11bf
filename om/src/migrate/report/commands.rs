//! The shell commands that the report prints. Users choose many of the names in them, so every name is quoted.

use ozone_proto::om::v1::SettingKind;

use super::bucket::Bucket;
use crate::tables::acl::AclRow;

fn quote(word: &str) -> String {
    let quoted = shlex::Quoter::new().allow_nul(true).quote(word);
    quoted.expect("only a NUL byte can be refused").into_owned()
}

/// Returns the command `ozone WORDS ARGUMENTS`.
pub(super) fn ozone(words: &str, arguments: &[&str]) -> String {
    arguments.iter().fold(format!("ozone {words}"), |command, argument| format!("{command} {}", quote(argument)))
}

/// Returns the command that adds `entries` to the ACL of the bucket or prefix at `path`.
pub(super) fn add_acl(kind: &str, path: &str, entries: impl IntoIterator<Item = AclRow>) -> String {
    let entries = Vec::from_iter(entries.into_iter().map(|row| ozone_common::acl::Entry::from(&row).to_string()));
    ozone(&format!("sh {kind} addacl --acl"), &[&entries.join(","), path])
}

/// Returns the command that declares one setting of a bucket. `value` is in TOML.
pub(super) fn apply(bucket: &Bucket, setting: &str, value: &str) -> String {
    let declaration = format!("buckets.\"{}\".{setting} = {value}", bucket.path());
    format!("printf %s {} | ozone apply /dev/stdin", quote(&declaration))
}

/// Returns the command that prints a bucket's policy, if S3 clients can address the bucket.
pub(super) fn show_bucket_policy(bucket: &Bucket) -> Vec<String> {
    over_s3(bucket, format!("aws s3api get-bucket-policy --bucket {}", quote(&bucket.name)))
}

/// Returns a command of the AWS CLI as far as it is safe. The key decides the volume, so with an admin's key, the name
/// of a tenant's bucket would mean another user's bucket.
fn over_s3(bucket: &Bucket, command: String) -> Vec<String> {
    Vec::from_iter(bucket.is_s3.then(|| match bucket.volume == ozone_common::name::S3_VOLUME {
        true => command,
        false => format!("# only with the key of a user of the tenant {}: {command}", bucket.volume),
    }))
}

/// Returns the command that stores a bucket's rules again, which makes its user their author. `ozone apply` does not,
/// because it leaves unchanged rules alone.
pub(super) fn set_again(bucket: &Bucket, kind: SettingKind) -> Vec<String> {
    let (name, option, query) = match kind {
        SettingKind::Lifecycle => ("lifecycle-configuration", "lifecycle-configuration", " --query '{Rules: Rules}'"),
        SettingKind::Notification => ("notification-configuration", "notification-configuration", ""),
        SettingKind::Logging => ("logging", "bucket-logging-status", ""),
        SettingKind::Encryption => {
            ("encryption", "server-side-encryption-configuration", " --query ServerSideEncryptionConfiguration")
        }
        _ => ("replication", "replication-configuration", " --query ReplicationConfiguration"),
    };
    let request = format!("bucket-{name} --bucket {}", quote(&bucket.name));
    let command = format!("aws s3api put-{request} --{option} \"$(aws s3api get-{request} --output json{query})\"");
    over_s3(bucket, command)
}
