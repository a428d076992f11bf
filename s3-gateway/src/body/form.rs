//! A parser for `multipart/form-data` as browsers send it (RFC 7578). It buffers the fields and streams the file that
//! follows them.
//!
//! This module does not use `multer`. That crate copies from the body into its buffer for as long as data is ready, so
//! only the size of the whole upload bounds its memory use. It also cannot limit the bytes before the file as S3 does.

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use futures::future::BoxFuture;

use super::Body;
use crate::error::{S3Code, S3Error, S3Result};

// LIMIT: maximum size in bytes of the form data before the file, as in S3.
const FIELDS_MAX: usize = 20 << 10;
// LIMIT: maximum length of a boundary (RFC 2046).
const BOUNDARY_MAX: usize = 70;
/// The name of the field that contains the file. Later fields are ignored.
const FILE: &str = "file";

fn malformed(message: &'static str) -> S3Error {
    S3Error::new(S3Code::MalformedPOSTRequest, message)
}

fn find(text: &[u8], wanted: &[u8]) -> Option<usize> {
    // The needle's first byte is rare in the haystack, so search for that byte first.
    let mut from = 0;
    while let Some(at) = text[from..].iter().position(|byte| *byte == wanted[0]) {
        if text[from + at..].starts_with(wanted) {
            return Some(from + at);
        }
        from += at + 1;
    }
    None
}

/// Returns the boundary from a `multipart/form-data` content type.
pub(crate) fn boundary(content_type: &str) -> Option<&str> {
    let mut parts = content_type.split(';').map(str::trim);
    if !parts.next()?.eq_ignore_ascii_case("multipart/form-data") {
        return None;
    }
    let (_, value) =
        parts.filter_map(|part| part.split_once('=')).find(|(name, _)| name.eq_ignore_ascii_case("boundary"))?;
    let value = value.strip_prefix('"').and_then(|value| value.strip_suffix('"')).unwrap_or(value);
    (1..=BOUNDARY_MAX).contains(&value.len()).then_some(value)
}

/// A form whose fields have been read, but whose file has not.
pub(crate) struct Form {
    /// The fields' lowercase names and their values. Names are unique.
    pub fields: Vec<(String, String)>,
    /// The file's name on the client, without directories.
    pub filename: String,
    /// The file's contents.
    pub file: FormFile,
}

/// A stream of the contents of a form's file.
pub(crate) struct FormFile {
    body: Body,
    /// The delimiter that marks the end of the file.
    delimiter: Vec<u8>,
    held: BytesMut,
    is_over: bool,
}

struct Part {
    name: String,
    filename: Option<String>,
}

/// Returns the value of a header parameter such as `name="a\"b"`. Browsers also encode a quote as `%22`.
fn parameter(line: &str, wanted: &str) -> Option<String> {
    let mut rest = line;
    while let Some((_, behind)) = rest.split_once(';') {
        let (name, value) = behind.split_once('=')?;
        let mut text = String::new();
        let quoted = value.trim_start().strip_prefix('"');
        rest = match quoted {
            None => {
                let end = value.find(';').unwrap_or(value.len());
                text.push_str(value[..end].trim());
                &value[end..]
            }
            Some(quoted) => {
                let mut characters = quoted.char_indices();
                loop {
                    match characters.next()? {
                        (at, '"') => break &quoted[at + 1..],
                        (_, '\\') => text.push(characters.next()?.1),
                        (_, character) => text.push(character),
                    }
                }
            }
        };
        if name.trim().eq_ignore_ascii_case(wanted) {
            return Some(text.replace("%22", "\""));
        }
    }
    None
}

fn part(head: &[u8]) -> S3Result<Part> {
    let head = std::str::from_utf8(head).map_err(|_| malformed("the headers of a form field are not valid UTF-8"))?;
    let mut part = Part { name: String::new(), filename: None };
    for line in head.split("\r\n") {
        let Some((name, _)) = line.split_once(':') else { continue };
        if name.eq_ignore_ascii_case("content-disposition") {
            part.name = parameter(line, "name").ok_or_else(|| malformed("a form field has no name"))?.to_lowercase();
            part.filename = parameter(line, "filename");
        }
    }
    if part.name.is_empty() { Err(malformed("a form field has no name")) } else { Ok(part) }
}

impl Form {
    /// Reads the fields that precede the file.
    ///
    /// # Errors
    /// `MalformedPOSTRequest`, `MaxPostPreDataLengthExceededError`, `InvalidArgument` for a duplicate field, or an
    /// error from reading the body.
    pub async fn read(mut body: Body, boundary: &str) -> S3Result<Self> {
        let delimiter = [b"\r\n--", boundary.as_bytes()].concat();
        // The first boundary is not preceded by a line break, so add one.
        let mut held = BytesMut::from(&b"\r\n"[..]);
        let mut fields: Vec<(String, String)> = Vec::new();
        let mut taken = 0;
        loop {
            // At the start of a part, `buffer` starts with the delimiter.
            let head = match find(&held, b"\r\n\r\n").filter(|at| *at >= delimiter.len()) {
                Some(end) if held.starts_with(&delimiter) => {
                    let head = held.split_to(end + 4);
                    taken += head.len();
                    part(&head[delimiter.len()..end])?
                }
                _ => {
                    let begun = held.len().min(delimiter.len());
                    if held[..begun] != delimiter[..begun] || held[begun..].starts_with(b"--") {
                        return Err(malformed("the form has no file"));
                    }
                    more(&mut body, &mut held, taken).await?;
                    continue;
                }
            };
            if head.name == FILE {
                let filename = head.filename.unwrap_or_default();
                let filename = filename.rsplit(['/', '\\']).next().unwrap_or_default().to_owned();
                let file = FormFile { body, delimiter, held, is_over: false };
                return Ok(Self { fields, filename, file });
            }
            let end = loop {
                match find(&held, &delimiter) {
                    Some(end) => break end,
                    None => more(&mut body, &mut held, taken).await?,
                }
            };
            let value = held.split_to(end);
            taken += value.len();
            let value = String::from_utf8(value.to_vec()).map_err(|_| malformed("a form field is not valid UTF-8"))?;
            if fields.iter().any(|(name, _)| *name == head.name) {
                return Err(S3Error::invalid_argument(&head.name, value.as_bytes(), "duplicate form field"));
            }
            fields.push((head.name, value));
        }
    }

    /// Returns the value of a field.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(field, _)| field == name).map(|(_, value)| value.as_str())
    }
}

async fn more(body: &mut Body, held: &mut BytesMut, taken: usize) -> S3Result<()> {
    if taken + held.len() > FIELDS_MAX {
        let message = "the form fields before the file exceed the maximum size";
        return Err(S3Error::new(S3Code::MaxPostPreDataLengthExceededError, message));
    }
    match body.next().await? {
        Some(bytes) => held.extend_from_slice(&bytes),
        None => return Err(malformed("the form is truncated")),
    }
    Ok(())
}

impl FormFile {
    /// See [`Body::allow_any_rate`].
    pub fn allow_any_rate(&mut self) {
        self.body.allow_any_rate();
    }

    /// Returns the file's next bytes, or `None` once both the file and the form have ended.
    ///
    /// # Errors
    /// `MalformedPOSTRequest` if the form ends before the file does, or an error from reading the body.
    // The future is boxed because it is recursive: it reads from one `Body` and is the source of another.
    pub fn next(&mut self) -> BoxFuture<'_, S3Result<Option<Bytes>>> {
        self.advance().boxed()
    }

    async fn advance(&mut self) -> S3Result<Option<Bytes>> {
        loop {
            if self.is_over {
                // Read the rest of the form, so that the length and digests of the whole body are verified.
                while self.body.next().await?.is_some() {}
                return Ok(None);
            }
            if let Some(end) = find(&self.held, &self.delimiter) {
                self.is_over = true;
                let last = self.held.split_to(end).freeze();
                self.held.clear();
                if !last.is_empty() {
                    return Ok(Some(last));
                }
                continue;
            }
            // Hold back the bytes that could be the start of the delimiter.
            let sure = self.held.len().saturating_sub(self.delimiter.len() - 1);
            if sure > 0 {
                return Ok(Some(self.held.split_to(sure).freeze()));
            }
            match self.body.next().await? {
                Some(bytes) => self.held.extend_from_slice(&bytes),
                None => return Err(malformed("the form is truncated within the file")),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::*;
    use crate::body::{Claims, ContentHash, HashHeader};

    async fn read(text: &[u8], piece: usize) -> Result<(Vec<(String, String)>, String, Vec<u8>), S3Code> {
        let hash = HashHeader { hash: ContentHash::Unsigned, signed_chunks: false };
        let claims = Claims::read(&HeaderMap::new(), hash, None, false).unwrap();
        let pieces: Vec<Bytes> = text.chunks(piece).map(Bytes::copy_from_slice).collect();
        let mut form = Form::read(Body::of_pieces(pieces, claims), "XX").await.map_err(|error| error.code)?;
        let mut file = Vec::new();
        while let Some(bytes) = form.file.next().await.map_err(|error| error.code)? {
            assert!(!bytes.is_empty());
            file.extend_from_slice(&bytes);
        }
        Ok((form.fields, form.filename, file))
    }

    const HEAD: &str = "--XX\r\nContent-Disposition: form-data; name=\"Key\"; filename=\"Key\"\r\n\r\na\r\nb\r\n--XX\r\nContent-Type: text/plain\r\nContent-Disposition: form-data; name=acl\r\n\r\n\r\n\
                        --XX\r\ncontent-disposition: form-data; name=\"file\"; filename=\"C:\\\\dir\\\\x;\\\"%22.txt\"\r\n\r\n";

    #[tokio::test]
    async fn forms_however_they_are_cut() {
        let body = b"\r\n--X\r\n--\r\n--XY XX--XX\r";
        let mut text = HEAD.as_bytes().to_vec();
        text.extend_from_slice(body);
        text.extend_from_slice(b"\r\n--XX\r\nContent-Disposition: form-data; name=\"late\"\r\n\r\nx\r\n--XX--\r\n");
        for piece in 1..text.len() {
            let (fields, filename, file) = read(&text, piece).await.unwrap();
            assert_eq!(fields, [("key".to_owned(), "a\r\nb".to_owned()), ("acl".to_owned(), String::new())]);
            assert_eq!((filename.as_str(), &file[..]), ("x;\"\".txt", &body[..]));
        }
    }

    #[tokio::test]
    async fn forms_that_are_none() {
        let field = "--XX\r\nContent-Disposition: form-data; name=\"a\"\r\n\r\n";
        for (text, code) in [
            (String::new(), S3Code::MalformedPOSTRequest),
            ("text".into(), S3Code::MalformedPOSTRequest),
            ("--YY\r\n\r\n".into(), S3Code::MalformedPOSTRequest),
            ("--XX--\r\n".into(), S3Code::MalformedPOSTRequest),
            ("--XX\r\nContent-Type: a\r\n\r\nx\r\n--XX--".into(), S3Code::MalformedPOSTRequest),
            (format!("{field}x\r\n--XX--\r\n"), S3Code::MalformedPOSTRequest),
            (format!("{field}x\r\n{field}y\r\n--XX"), S3Code::InvalidArgument),
            (format!("{field}{}", "x".repeat(FIELDS_MAX + 10)), S3Code::MaxPostPreDataLengthExceededError),
            (HEAD.into(), S3Code::MalformedPOSTRequest),
            (format!("{HEAD}x\r\n--X"), S3Code::MalformedPOSTRequest),
        ] {
            for piece in [7, 1000] {
                assert_eq!(read(text.as_bytes(), piece).await, Err(code), "{text}");
            }
        }
    }

    #[test]
    fn boundaries() {
        for (text, expected) in [
            ("multipart/form-data; boundary=abc", Some("abc")),
            ("Multipart/Form-Data; charset=utf-8; Boundary=\"a b\"", Some("a b")),
            ("multipart/form-data", None),
            ("multipart/form-data; boundary=", None),
            ("application/x-www-form-urlencoded; boundary=abc", None),
        ] {
            assert_eq!(boundary(text), expected, "{text}");
        }
    }
}
