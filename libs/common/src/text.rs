//! Decodes the text files that users write, such as settings, policies, tables, key files and certificates.
//!
//! Files are UTF-8. Byte-order marks are removed, and UTF-16 is rejected with an error that names the encoding. So is
//! a key or certificate in another form than unencrypted PEM, with the command that converts it.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use crate::Error;
use crate::env::Disk;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// The reason why bytes are not usable text.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TextError {
    /// The bytes start with a UTF-16 byte-order mark or contain zero bytes.
    #[error("the text is encoded as UTF-16 or UTF-32, or is binary; save it as UTF-8")]
    Utf16,
    /// The bytes are in another encoding, such as Latin-1.
    #[error("line {line} is not valid UTF-8; save the text as UTF-8")]
    NotUtf8 {
        /// The first invalid line, counted from 1.
        line: usize,
    },
    /// The bytes are a certificate in DER.
    #[error("the file is a certificate in DER format; convert it to PEM with `openssl x509 -inform DER -in FILE`")]
    DerCertificate,
    /// The bytes are a PKCS #7 bundle of certificates in DER.
    #[error(
        "the file is a PKCS #7 bundle in DER format; convert it to PEM with `openssl pkcs7 -inform DER -print_certs \
         -in FILE`"
    )]
    DerBundle,
    /// The bytes are a private key in DER.
    #[error("the file is a private key in DER format; convert it to PEM with `openssl pkey -inform DER -in FILE`")]
    DerKey,
    /// The bytes are an encrypted private key in DER.
    #[error(
        "the file is an encrypted private key in DER format; convert it to unencrypted PEM with `openssl pkey -inform \
         DER -in FILE`"
    )]
    EncryptedDerKey,
    /// The text has a private key in PEM that needs a passphrase.
    #[error("the private key is encrypted with a passphrase; decrypt it with `openssl pkey -in FILE`")]
    EncryptedKey,
    /// The bytes are a PKCS #12 archive, such as a `.p12` or `.pfx` file.
    #[error("the file is a PKCS #12 archive; convert it to PEM with `openssl pkcs12 -nodes -in FILE`")]
    Pkcs12,
    /// The bytes are a key store in Java's JKS or JCEKS format.
    #[error("the file is a Java key store; export it with `keytool`, and convert the result to PEM")]
    JavaKeyStore,
}

/// Recognizes the binary forms of keys and certificates by their first elements. No text begins like one of them.
fn binary_key_format(bytes: &[u8]) -> Option<TextError> {
    /// Returns the bytes after the tag and the length of an ASN.1 sequence.
    fn in_sequence(bytes: &[u8]) -> Option<&[u8]> {
        match bytes {
            [0x30, length @ 0x81..=0x84, rest @ ..] => rest.get(usize::from(length - 0x80)..),
            [0x30, ..=0x80, rest @ ..] => Some(rest),
            _ => None,
        }
    }
    /// Returns the number of the PKCS standard, if the bytes begin with one of its object identifiers.
    fn standard(bytes: &[u8]) -> Option<u8> {
        match bytes {
            [0x06, _, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, number, ..] => Some(*number),
            _ => None,
        }
    }
    if let [0xfe, 0xed, 0xfe, 0xed, ..] | [0xce, 0xce, 0xce, 0xce, ..] = bytes {
        return Some(TextError::JavaKeyStore);
    }
    let outer = in_sequence(bytes)?;
    match (outer, in_sequence(outer)) {
        // These begin with an integer, which is the version of the format.
        ([0x02, 0x01, 0x03, ..], _) => Some(TextError::Pkcs12),
        ([0x02, 0x01, 0x00 | 0x01, ..], _) => Some(TextError::DerKey),
        _ if standard(outer) == Some(7) => Some(TextError::DerBundle),
        (_, Some(algorithm)) if matches!(standard(algorithm), Some(5 | 12)) => Some(TextError::EncryptedDerKey),
        // The signed part of a certificate begins with its version or its serial number.
        (_, Some([0xa0, 0x03, 0x02, 0x01, ..] | [0x02, ..])) => Some(TextError::DerCertificate),
        _ => None,
    }
}

/// Checks that a PEM text has an unencrypted private key, if it has any.
///
/// # Errors
/// [`TextError::EncryptedKey`] if all its keys are encrypted, as PKCS #8 or with OpenSSL's older `Proc-Type` header.
pub fn check_unencrypted(pem: &str) -> Result<(), TextError> {
    let sections = pem.split("-----BEGIN ").skip(1).filter_map(|section| section.split_once("-----"));
    let mut keys = sections.filter(|(label, _)| label.ends_with("PRIVATE KEY")).peekable();
    let is_encrypted = |(label, body): (&str, &str)| label.starts_with("ENCRYPTED") || body.contains("Proc-Type:");
    if keys.peek().is_some() && keys.all(is_encrypted) { Err(TextError::EncryptedKey) } else { Ok(()) }
}

/// Decodes a PEM file with a private key, like [`decode_lossy`].
///
/// # Errors
/// Fails like [`decode_lossy`] and [`check_unencrypted`].
pub fn decode_key(bytes: &[u8]) -> Result<String, TextError> {
    let text = decode_lossy(bytes)?;
    check_unencrypted(&text).map(|()| text)
}

impl From<TextError> for io::Error {
    fn from(error: TextError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Decodes UTF-8 text, and removes its byte-order marks. Concatenated files can have one at the start of any line.
///
/// # Errors
/// Fails if the bytes are in another encoding.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let text = decode_lossy(bytes)?;
    match std::str::from_utf8(bytes) {
        Ok(_) => Ok(text),
        Err(error) => Err(TextError::NotUtf8 { line: bytes[..error.valid_up_to()].split(|b| *b == b'\n').count() }),
    }
}

/// Decodes text like [`decode`], but replaces invalid bytes. Use it for formats that are ASCII except in comments.
///
/// # Errors
/// Fails if the bytes are a binary key or certificate, or are otherwise not compatible with ASCII.
pub fn decode_lossy(bytes: &[u8]) -> Result<String, TextError> {
    if let Some(format) = binary_key_format(bytes) {
        return Err(format);
    }
    if matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) || bytes.contains(&0) {
        return Err(TextError::Utf16);
    }
    let text = String::from_utf8_lossy(bytes);
    Ok(text.split_inclusive('\n').map(|line| line.trim_start_matches(BYTE_ORDER_MARK)).collect())
}

/// Reads and decodes text of at most `max` bytes.
///
/// # Errors
/// Fails if reading fails, the text is longer than `max`, or [`decode`] rejects it.
pub fn read(source: impl Read, max: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    source.take(max.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > max {
        return Err(io::Error::new(
            io::ErrorKind::FileTooLarge,
            format!("the text exceeds the maximum of {max} bytes"),
        ));
    }
    Ok(decode(&bytes)?)
}

/// Reads and decodes a text file of at most `max` bytes. Blocks on disk I/O.
///
/// # Errors
/// Fails if the file cannot be opened, or like [`read`].
pub fn read_file(path: &Path, max: u64) -> io::Result<String> {
    read(File::open(path)?, max)
}

/// Reads the PEM file that the setting `name` specifies, with [`decode_lossy`] or [`decode_key`]. Blocks on disk I/O.
///
/// # Errors
/// `InvalidArgument` with the setting and the path, if the file is unreadable or `decode` rejects it.
pub fn read_pem(
    disk: &dyn Disk,
    name: &str,
    path: &Path,
    decode: fn(&[u8]) -> Result<String, TextError>,
) -> Result<Vec<u8>, Error> {
    let text = disk.read(path).and_then(|bytes| Ok(decode(&bytes)?));
    text.map(String::into_bytes).map_err(|error| Error::invalid(format!("{name} `{}`: {error}", path.display())))
}

/// Splits a table into rows of fields that white space separates. Returns each row with its line number, counted from
/// 1. Lines may end in LF, CRLF or CR. `#` starts a comment, and empty rows are skipped.
pub fn rows(text: &str) -> impl Iterator<Item = (usize, Vec<&str>)> {
    let lines = text.lines().flat_map(|line| line.trim_end_matches('\r').split('\r'));
    let rows = lines.map(|line| line.split('#').next().unwrap_or_default().split_whitespace().collect::<Vec<_>>());
    (1..).zip(rows).filter(|(_, fields)| !fields.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_byte_order_marks_and_names_other_encodings() {
        for (bytes, expected) in [
            (&b""[..], Ok("")),
            (b"a\r\nb", Ok("a\r\nb")),
            (b"\xef\xbb\xbfa\n\xef\xbb\xbf\xef\xbb\xbfb\n", Ok("a\nb\n")),
            (b"\xff\xfea\0", Err(TextError::Utf16)),
            (b"\xfe\xff\0a", Err(TextError::Utf16)),
            (b"\xff\xfe\x2d\x4e", Err(TextError::Utf16)),
            (b"a\nb\0\n\0", Err(TextError::Utf16)),
            (b"a\n# caf\xe9\n", Err(TextError::NotUtf8 { line: 2 })),
        ] {
            assert_eq!(decode(bytes), expected.map(str::to_owned), "{bytes:?}");
        }
        assert_eq!(decode_lossy(b"a # caf\xe9").unwrap(), "a # caf\u{fffd}");
    }

    #[test]
    fn only_a_text_without_a_usable_key_counts_as_encrypted() {
        let section = |label: &str, body: &str| format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n");
        let (plain, encrypted) = (section("PRIVATE KEY", "AAAA"), section("ENCRYPTED PRIVATE KEY", "AAAA"));
        let certificate = section("CERTIFICATE", "AAAA");
        for (text, is_refused) in [
            (certificate.clone() + &encrypted, true),
            (section("EC PRIVATE KEY", "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nAAAA"), true),
            (encrypted + &plain, false),
            (certificate, false),
            // In ASCII, the digit 0 is the tag of a sequence.
            ("0000 0A0\n0".to_owned(), false),
        ] {
            assert_eq!(decode_key(text.as_bytes()).err(), is_refused.then_some(TextError::EncryptedKey), "{text}");
        }
    }

    #[test]
    fn reads_up_to_the_limit() {
        assert_eq!(read(&b"abc"[..], 3).unwrap(), "abc");
        assert_eq!(read(&b"abcd"[..], 3).unwrap_err().to_string(), "the text exceeds the maximum of 3 bytes");
        assert!(read(&b"a\0"[..], 3).unwrap_err().to_string().contains("UTF-16"));
    }

    #[test]
    fn rows_do_not_depend_on_line_endings() {
        for ending in ["\n", "\r\n", "\r", "\r\r\n"] {
            let text = ["# title", " a\tb # c", "", "d\u{a0}e", ""].join(ending);
            assert_eq!(rows(&text).collect::<Vec<_>>(), [(2, vec!["a", "b"]), (4, vec!["d", "e"])], "{ending:?}");
        }
    }
}
