//! Decodes and verifies `aws-chunked` bodies (S3 API Reference, "Signature calculations: transferring payload in
//! multiple chunks" and "… trailing headers").
//!
//! ```text
//!   size ──▶ data ──▶ end of data ──▶ size …          1000;chunk-signature=<64 hex> CRLF <4096 bytes> CRLF
//!    └── size 0 ──▶ trailers ──▶ done                 0;chunk-signature=<64 hex> CRLF name:value CRLF … CRLF
//! ```
//! The decoder performs no I/O. It returns data before verifying the signature of that data's chunk, so the caller must
//! not commit the data until [`Decoder::finish`] succeeds. Success means that every signature matched, the length
//! equals the declared length, and no bytes followed the body.

use bytes::Bytes;
use ring::{digest, hmac};

// LIMIT: maximum length of a chunk header line, in bytes. A size and a signature need 99.
pub(super) const LINE_MAX: usize = 192;
// LIMIT: maximum total length of the trailers, in bytes.
pub(super) const TRAILERS_MAX: usize = 4096;

/// An error in an `aws-chunked` body.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ChunkError {
    /// The framing is invalid.
    Malformed(&'static str),
    /// The signature of a chunk or of the trailers does not match.
    Signature,
    /// The payload is longer or shorter than declared.
    Length,
    /// The trailers are malformed, duplicated, undeclared or too long.
    Trailer(&'static str),
}

/// Verifies the chain of chunk signatures, which starts from the request's signature.
#[derive(Clone)]
pub(crate) struct ChunkVerifier {
    key: hmac::Key,
    /// `<date>\n<scope>\n`, as it appears in each string to sign.
    date_and_scope: String,
    /// The previous signature in the chain, hex-encoded.
    previous: [u8; 64],
}

impl ChunkVerifier {
    /// Starts a chain from `seed`, the request's signature. `date` is the value of `x-amz-date`, and `scope` is the
    /// credential without the access key.
    pub fn new(key: hmac::Key, date: &str, scope: &str, seed: &[u8; 32]) -> Self {
        Self { key, date_and_scope: format!("{date}\n{scope}\n"), previous: to_hex(seed) }
    }

    fn verify(&mut self, kind: &str, hashes: &[&[u8; 64]], signature: &[u8; 32]) -> Result<(), ChunkError> {
        let mut text = Vec::with_capacity(320);
        text.extend_from_slice(kind.as_bytes());
        text.push(b'\n');
        text.extend_from_slice(self.date_and_scope.as_bytes());
        text.extend_from_slice(&self.previous);
        for hash in hashes {
            text.push(b'\n');
            text.extend_from_slice(*hash);
        }
        hmac::verify(&self.key, &text, signature).map_err(|_| ChunkError::Signature)?;
        self.previous = to_hex(signature);
        Ok(())
    }
}

/// The hex-encoded SHA-256 of empty input.
pub(crate) const EMPTY_SHA256: &[u8; 64] = b"e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

fn to_hex(bytes: &[u8]) -> [u8; 64] {
    let mut text = [0; 64];
    hex::encode_to_slice(bytes, &mut text).expect("32 bytes encode to 64 hex digits");
    text
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Size,
    Data { remaining: u64 },
    EndOfData,
    Trailers,
    Done,
}

/// An incremental decoder for an `aws-chunked` body.
pub(crate) struct Decoder {
    state: State,
    verifier: Option<ChunkVerifier>,
    /// The signature of the current chunk. `hash` covers the chunk's bytes so far.
    signature: [u8; 32],
    hash: Option<digest::Context>,
    /// Number of payload bytes still expected, according to the declared length.
    remaining: u64,
    line: Vec<u8>,
    /// Whether the request declared trailers.
    has_trailers: bool,
    trailers: Vec<(String, String)>,
    /// `name:value\n` for each trailer, which is the text that the trailer signature covers.
    trailer_text: String,
    trailer_signature: Option<[u8; 32]>,
    /// Whether an empty line was seen between the trailers and their signature.
    saw_empty_line: bool,
}

impl Decoder {
    /// Creates a decoder for a body whose decoded length is `length` bytes. If a verifier is given, every chunk and the
    /// trailers must be signed.
    pub fn new(length: u64, verifier: Option<ChunkVerifier>, has_trailers: bool) -> Self {
        Self {
            state: State::Size,
            verifier,
            signature: [0; 32],
            hash: None,
            remaining: length,
            line: Vec::new(),
            has_trailers,
            trailers: Vec::new(),
            trailer_text: String::new(),
            trailer_signature: None,
            saw_empty_line: false,
        }
    }

    /// Consumes `input` up to and including the next fragment of payload, and returns that fragment. Returns `None` if
    /// all of `input` was consumed without yielding payload.
    pub fn next(&mut self, input: &mut Bytes) -> Result<Option<Bytes>, ChunkError> {
        while !input.is_empty() {
            match self.state {
                State::Size => {
                    if self.take_line(input, LINE_MAX, ChunkError::Malformed("a chunk header is too long"))? {
                        self.begin_chunk()?;
                    }
                }
                State::Data { remaining } => {
                    let count = usize::try_from(remaining).map_or(input.len(), |remaining| remaining.min(input.len()));
                    let fragment = input.split_to(count);
                    if let Some(hash) = &mut self.hash {
                        hash.update(&fragment);
                    }
                    let remaining = remaining - count as u64;
                    self.remaining -= count as u64;
                    self.state = if remaining == 0 { State::EndOfData } else { State::Data { remaining } };
                    return Ok(Some(fragment));
                }
                State::EndOfData => {
                    let error = ChunkError::Malformed("a chunk's data does not end with CRLF");
                    if self.take_line(input, 2, error.clone())? {
                        if self.line != b"\r" {
                            return Err(error);
                        }
                        self.line.clear();
                        self.end_chunk()?;
                        self.state = State::Size;
                    }
                }
                State::Trailers => {
                    let max_length = TRAILERS_MAX - self.trailer_text.len().min(TRAILERS_MAX - 1);
                    if self.take_line(input, max_length, ChunkError::Trailer("the trailers are too long"))? {
                        self.handle_trailer_line()?;
                    }
                }
                State::Done => return Err(ChunkError::Malformed("unexpected bytes after the last chunk")),
            }
        }
        Ok(None)
    }

    /// Checks that the body is complete, and returns its trailers with lowercase names. Call this at the end of the
    /// input.
    pub fn finish(&mut self) -> Result<Vec<(String, String)>, ChunkError> {
        match self.state {
            State::Done => {}
            // Some clients omit the final CRLF if there are no trailers.
            State::Trailers if self.line.is_empty() && self.trailers.is_empty() && !self.has_trailers => {}
            _ => return Err(ChunkError::Length),
        }
        if self.remaining > 0 {
            return Err(ChunkError::Length);
        }
        Ok(std::mem::take(&mut self.trailers))
    }

    /// Moves bytes up to the next LF into `line`. Returns true if `line` is now complete, in which case the LF is
    /// removed.
    fn take_line(&mut self, input: &mut Bytes, max: usize, too_long: ChunkError) -> Result<bool, ChunkError> {
        let end = input.iter().position(|byte| *byte == b'\n');
        let count = end.map_or(input.len(), |end| end + 1);
        if self.line.len() + count > max {
            return Err(too_long);
        }
        self.line.extend_from_slice(&input.split_to(count));
        if end.is_some() {
            self.line.pop();
        }
        Ok(end.is_some())
    }

    fn begin_chunk(&mut self) -> Result<(), ChunkError> {
        let line =
            self.line.strip_suffix(b"\r").ok_or(ChunkError::Malformed("a chunk header does not end with CRLF"))?;
        let (digits, extension) = match line.iter().position(|byte| *byte == b';') {
            Some(index) => (&line[..index], Some(&line[index + 1..])),
            None => (line, None),
        };
        let size = parse_size(digits).ok_or(ChunkError::Malformed("a chunk's size is not hexadecimal"))?;
        match (&self.verifier, extension) {
            (Some(_), Some(extension)) => {
                let digits = extension.strip_prefix(b"chunk-signature=");
                let digits = digits.ok_or(ChunkError::Malformed("a chunk has no chunk-signature"))?;
                hex::decode_to_slice(digits, &mut self.signature).map_err(|_| ChunkError::Signature)?;
                self.hash = Some(digest::Context::new(&digest::SHA256));
            }
            (Some(_), None) => return Err(ChunkError::Malformed("a chunk has no chunk-signature")),
            (None, None) => {}
            (None, Some(_)) => {
                return Err(ChunkError::Malformed("a chunk is signed, but the payload is declared unsigned"));
            }
        }
        self.line.clear();
        if size > self.remaining {
            return Err(ChunkError::Length);
        }
        if size > 0 {
            self.state = State::Data { remaining: size };
        } else {
            self.end_chunk()?;
            self.state = State::Trailers;
        }
        Ok(())
    }

    fn end_chunk(&mut self) -> Result<(), ChunkError> {
        let (Some(verifier), Some(hash)) = (&mut self.verifier, self.hash.take()) else { return Ok(()) };
        let hash = to_hex(hash.finish().as_ref());
        verifier.verify("AWS4-HMAC-SHA256-PAYLOAD", &[EMPTY_SHA256, &hash], &self.signature)
    }

    /// Handles one line after the last chunk: a trailer, the trailer signature, or the empty line that ends the body.
    fn handle_trailer_line(&mut self) -> Result<(), ChunkError> {
        let line = std::mem::take(&mut self.line);
        let line = line.strip_suffix(b"\r").unwrap_or(&line);
        if line.is_empty() {
            let is_complete = self.verifier.is_none() || !self.has_trailers || self.trailer_signature.is_some();
            if is_complete {
                self.state = State::Done;
                return Ok(());
            }
            // Some clients send an empty line between the trailers and their signature. Accept at most one.
            if self.saw_empty_line || self.trailers.is_empty() {
                return Err(ChunkError::Trailer("the trailers are not signed"));
            }
            self.saw_empty_line = true;
            return Ok(());
        }
        if !self.has_trailers || self.trailer_signature.is_some() {
            return Err(ChunkError::Trailer("unexpected trailer"));
        }
        let text = std::str::from_utf8(line).map_err(|_| ChunkError::Trailer("a trailer is not valid UTF-8"))?;
        let (name, value) = text.split_once(':').ok_or(ChunkError::Trailer("a trailer has no colon"))?;
        let (name, value) = (name.trim().to_ascii_lowercase(), value.trim());
        if name == "x-amz-trailer-signature" {
            let Some(verifier) = &mut self.verifier else {
                return Err(ChunkError::Trailer("the trailers are signed, but the payload is declared unsigned"));
            };
            let mut signature = [0; 32];
            hex::decode_to_slice(value, &mut signature).map_err(|_| ChunkError::Signature)?;
            let hash = to_hex(digest::digest(&digest::SHA256, self.trailer_text.as_bytes()).as_ref());
            verifier.verify("AWS4-HMAC-SHA256-TRAILER", &[&hash], &signature)?;
            self.trailer_signature = Some(signature);
            return Ok(());
        }
        if self.trailers.iter().any(|(existing, _)| *existing == name) {
            return Err(ChunkError::Trailer("duplicate trailer"));
        }
        for part in [&name, ":", value, "\n"] {
            self.trailer_text.push_str(part);
        }
        self.trailers.push((name, value.to_owned()));
        Ok(())
    }
}

/// Parses a chunk size: at most 16 hex digits, without a sign or prefix.
fn parse_size(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() || digits.len() > 16 {
        return None;
    }
    digits.iter().try_fold(0, |size, digit| Some(size << 4 | u64::from((*digit as char).to_digit(16)?)))
}
