//! `multipart/form-data` as browsers send it (RFC 7578): fields first, and then the file, which is not kept but read as it comes.
//!
//! This module does not use `multer`. That crate copies from the body into its buffer for as long as data is ready, so
//! only the size of the whole upload bounds its memory use. It also cannot limit the bytes before the file as S3 does.

use bytes::{Bytes, BytesMut};
use futures::FutureExt;
use futures::future::BoxFuture;

use super::Body;
use crate::error::{S3Code, S3Error, S3Result};

// LIMIT: bytes of a form before its file (S3).
const FIELDS_MAX: usize = 20 << 10;
// LIMIT: characters of a boundary (RFC 2046).
const BOUNDARY_MAX: usize = 70;
/// The field that holds the file. What comes behind it is passed over.
const FILE: &str = "file";

fn malformed(message: &'static str) -> S3Error {
    S3Error::new(S3Code::MalformedPOSTRequest, message)
}

fn find(text: &[u8], wanted: &[u8]) -> Option<usize> {
    // The first byte is rare in what is searched: it is looked for alone.
    let mut from = 0;
    while let Some(at) = text[from..].iter().position(|byte| *byte == wanted[0]) {
        if text[from + at..].starts_with(wanted) {
            return Some(from + at);
        }
        from += at + 1;
    }
    None
}

/// The boundary that a `Content-Type` names.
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

/// A form whose file is still to come.
pub(crate) struct Form {
    /// Names in lower case, and values; each once.
    pub fields: Vec<(String, String)>,
    /// What the file is called where it comes from, without folders.
    pub filename: String,
    /// Its bytes.
    pub file: FormFile,
}

/// The bytes of a form's file.
pub(crate) struct FormFile {
    body: Body,
    /// What ends it.
    delimiter: Vec<u8>,
    held: BytesMut,
    is_over: bool,
}

struct Part {
    name: String,
    filename: Option<String>,
}

/// `name="a\"b"` of a header; browsers also write `%22`.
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
    let head = std::str::from_utf8(head).map_err(|_| malformed("the head of a field is not UTF-8"))?;
    let mut part = Part { name: String::new(), filename: None };
    for line in head.split("\r\n") {
        let Some((name, _)) = line.split_once(':') else { continue };
        if name.eq_ignore_ascii_case("content-disposition") {
            part.name = parameter(line, "name").ok_or_else(|| malformed("a field has no name"))?.to_lowercase();
            part.filename = parameter(line, "filename");
        }
    }
    if part.name.is_empty() { Err(malformed("a field has no name")) } else { Ok(part) }
}

impl Form {
    /// Reads the fields up to the file.
    ///
    /// # Errors
    /// `MalformedPOSTRequest`, `MaxPostPreDataLengthExceededError`, `InvalidArgument` for a field that comes twice, and those of the body.
    pub async fn read(mut body: Body, boundary: &str) -> S3Result<Self> {
        let delimiter = [b"\r\n--", boundary.as_bytes()].concat();
        // The first boundary has no line before it.
        let mut held = BytesMut::from(&b"\r\n"[..]);
        let mut fields: Vec<(String, String)> = Vec::new();
        let mut taken = 0;
        loop {
            // Where a part begins, `held` begins with the delimiter.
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
            let value = String::from_utf8(value.to_vec()).map_err(|_| malformed("a field is not UTF-8"))?;
            if fields.iter().any(|(name, _)| *name == head.name) {
                return Err(S3Error::invalid_argument(&head.name, value.as_bytes(), "a field of the form comes twice"));
            }
            fields.push((head.name, value));
        }
    }

    /// The value of a field.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(field, _)| field == name).map(|(_, value)| value.as_str())
    }
}

async fn more(body: &mut Body, held: &mut BytesMut, taken: usize) -> S3Result<()> {
    if taken + held.len() > FIELDS_MAX {
        let message = "the fields before the file are too long";
        return Err(S3Error::new(S3Code::MaxPostPreDataLengthExceededError, message));
    }
    match body.next().await? {
        Some(bytes) => held.extend_from_slice(&bytes),
        None => return Err(malformed("the form ends too early")),
    }
    Ok(())
}

impl FormFile {
    /// See [`Body::allow_any_rate`].
    pub fn allow_any_rate(&mut self) {
        self.body.allow_any_rate();
    }

    /// The next bytes; `None` once the file and the form are at their end.
    ///
    /// # Errors
    /// `MalformedPOSTRequest` where the form ends before the file does, and those of the body.
    // Boxed, for it is read from a body and is the source of another.
    pub fn next(&mut self) -> BoxFuture<'_, S3Result<Option<Bytes>>> {
        self.advance().boxed()
    }

    async fn advance(&mut self) -> S3Result<Option<Bytes>> {
        loop {
            if self.is_over {
                // The rest of the form is read, so that all that is said about the whole of it is known to hold.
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
            // What could be the beginning of the delimiter waits for more.
            let sure = self.held.len().saturating_sub(self.delimiter.len() - 1);
            if sure > 0 {
                return Ok(Some(self.held.split_to(sure).freeze()));
            }
            match self.body.next().await? {
                Some(bytes) => self.held.extend_from_slice(&bytes),
                None => return Err(malformed("the form ends before its file does")),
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
