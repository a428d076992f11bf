//! Builds the commands that the output of a restore offers to paste into a shell.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use anyhow::Result;
use clap::Args;
use ozone_client::proto::om::v1 as om;

use crate::address::Address;
use crate::connect::ClusterArgs;
use crate::render;

/// The bucket of a restore, as the user has addressed it.
pub struct Bucket {
    address: om::BucketAddress,
    text: String,
    /// The connection options of this command, which another one needs to reach the same cluster as the same user.
    options: String,
}

impl Bucket {
    /// Returns a usage error if `address` is not that of a bucket.
    pub fn new(address: &Address) -> Result<Self> {
        let options = connection_options(std::env::args_os());
        Ok(Self { address: address.require_bucket()?, text: address.to_string(), options })
    }

    /// Returns the address for a request.
    pub fn address(&self) -> Option<om::BucketAddress> {
        Some(self.address.clone())
    }

    /// Returns the address of a path in the bucket.
    pub fn join(&self, path: &[u8]) -> Vec<u8> {
        [self.text.as_bytes(), if path.is_empty() { b"" } else { b"/" }, path].concat()
    }

    /// Returns `ozone sh snapshot restores VERB` for this bucket, followed by `rest`.
    pub fn restores(&self, verb: &str, rest: &str) -> String {
        let words = format!("ozone sh snapshot restores {verb} {} {rest}", quote(self.text.as_bytes()));
        format!("{}{}", words.trim_end(), self.options)
    }

    /// Returns the command that undoes a restore, unless its snapshot was deleted.
    pub fn undo(&self, info: &om::RestoreStatus) -> Option<String> {
        (!info.undo_snapshot.is_empty()).then(|| self.restores("undo", &info.id.to_string()))
    }
}

/// Returns the connection options among `words`, each after a space. None of them takes a secret.
fn connection_options(words: impl IntoIterator<Item = OsString>) -> String {
    let known = ClusterArgs::augment_args(clap::Command::new("ozone"));
    let is_known = |name: &[u8]| {
        let options = known.get_arguments().filter(|it| it.is_global_set() && it.get_action().takes_values());
        let mut names =
            options.flat_map(|option| option.get_all_aliases().into_iter().flatten().chain(option.get_long()));
        name.strip_prefix(b"--").is_some_and(|name| names.any(|known| known.as_bytes() == name))
    };
    let mut words = words.into_iter();
    let mut options = String::new();
    while let Some(word) = words.next() {
        let mut parts = word.as_bytes().splitn(2, |byte| *byte == b'=');
        if let Some(name) = parts.next().filter(|name| is_known(name)) {
            let value = parts.next().map(quote).or_else(|| words.next().map(|value| quote(value.as_bytes())));
            options += &format!(" {}={}", render::name(name), value.unwrap_or_default());
        }
    }
    options
}

/// Quotes a word for a shell. A word that a terminal cannot show as it is gets the form `$'...'`, with escapes.
fn quote(word: &[u8]) -> String {
    let shown = render::name(word);
    if let Some(quoted) = shlex::try_quote(&shown).ok().filter(|_| shown.as_bytes() == word) {
        return quoted.into_owned();
    }
    // An octal escape ends after three digits in every shell, whereas a hexadecimal one may take the next letter.
    let escape = |byte: &u8| match byte {
        b' '..=b'~' if !b"'\\!".contains(byte) => char::from(*byte).to_string(),
        _ => format!("\\{byte:03o}"),
    };
    format!("$'{}'", word.iter().map(escape).collect::<String>())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn shell_reads_a_quoted_word_as_it_was() {
        let words: [&[u8]; 6] =
            [b"/v/b/plain", b"a b;$(false)`false`*!", b"it's \"\\", "é~".as_bytes(), b"a\n\x1b1'\\", b"\xff7"];
        for word in words {
            let quoted = quote(word);
            assert_eq!(render::name(quoted.as_bytes()), quoted);
            let printed = Command::new("bash").arg("-c").arg(format!("printf %s {quoted}")).output().unwrap();
            assert_eq!(printed.stdout, word, "{quoted}");
        }
    }

    #[test]
    fn commands_use_the_same_connection() {
        let words = ["ozone", "sh", "--om", "h:1", "snapshot", "restore", "--from", "x", "--as=a b", "--json"];
        let options = connection_options(words.map(OsString::from));
        assert_eq!(options, " --om=h:1 --as='a b'");
        let bucket = Bucket { address: om::BucketAddress::default(), text: "/v/b".into(), options: " --om=h:1".into() };
        let restore = om::RestoreStatus { id: 7, undo_snapshot: "u".into(), ..Default::default() };
        assert_eq!(bucket.undo(&restore).unwrap(), "ozone sh snapshot restores undo /v/b 7 --om=h:1");
        assert_eq!(bucket.undo(&om::RestoreStatus::default()), None);
        assert_eq!(bucket.restores("status", "7 --wait"), "ozone sh snapshot restores status /v/b 7 --wait --om=h:1");
    }
}
