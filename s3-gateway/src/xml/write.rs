//! Writes XML documents. The API guarantees that elements are closed, and escapes text.

use std::fmt::{self, Write as _};

use bytes::Bytes;

/// The XML declaration at the start of every document.
pub(crate) const DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";
const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

/// Writes elements into a document.
pub(crate) struct Writer {
    text: String,
}

/// Builds a document in the S3 namespace. `fill` writes the contents of the root element `root`.
pub(crate) fn document(root: &'static str, fill: impl FnOnce(&mut Writer)) -> Bytes {
    write(root, Some(NAMESPACE), fill)
}

/// Like [`document`], but in the given namespace.
pub(crate) fn document_in_namespace(namespace: &str, root: &'static str, fill: impl FnOnce(&mut Writer)) -> Bytes {
    write(root, Some(namespace), fill)
}

/// Like [`document`], but without a namespace, as in S3's error responses.
pub(crate) fn plain_document(root: &'static str, fill: impl FnOnce(&mut Writer)) -> Bytes {
    write(root, None, fill)
}

fn write(root: &'static str, namespace: Option<&str>, fill: impl FnOnce(&mut Writer)) -> Bytes {
    let mut writer = Writer { text: String::with_capacity(512) };
    writer.text.push_str(DECLARATION);
    writer.text.push('<');
    writer.text.push_str(root);
    if let Some(namespace) = namespace {
        writer.raw(&[" xmlns=\"", namespace, "\""]);
    }
    writer.text.push('>');
    fill(&mut writer);
    writer.close(root);
    writer.text.into()
}

impl Writer {
    fn raw(&mut self, fragments: &[&str]) {
        for fragment in fragments {
            self.text.push_str(fragment);
        }
    }

    fn open(&mut self, name: &'static str) {
        self.raw(&["<", name, ">"]);
    }

    fn close(&mut self, name: &'static str) {
        self.raw(&["</", name, ">"]);
    }

    /// Writes an element whose children `fill` writes.
    pub fn element(&mut self, name: &'static str, fill: impl FnOnce(&mut Self)) {
        self.open(name);
        fill(self);
        self.close(name);
    }

    /// Reserves buffer capacity for `bytes` more bytes, to avoid reallocations in a large document.
    pub fn reserve(&mut self, bytes: usize) {
        self.text.reserve(bytes);
    }

    /// Writes text into the current element.
    pub fn content(&mut self, text: &str) {
        self.escape(text);
    }

    /// Writes an element that contains text.
    pub fn text(&mut self, name: &'static str, text: &str) {
        self.open(name);
        self.escape(text);
        self.close(name);
    }

    /// Writes an element that contains `bytes` as text. Invalid UTF-8 is replaced with U+FFFD.
    pub fn bytes(&mut self, name: &'static str, bytes: &[u8]) {
        self.text(name, &String::from_utf8_lossy(bytes));
    }

    /// Writes an element that contains a number, a boolean or another value that needs no escaping.
    pub fn value(&mut self, name: &'static str, value: impl fmt::Display) {
        self.open(name);
        write!(self.text, "{value}").expect("writing to a String does not fail");
        self.close(name);
    }

    /// Writes an element with an `xsi:type` attribute, as used for ACL grantees.
    pub fn typed(&mut self, name: &'static str, kind: &'static str, fill: impl FnOnce(&mut Self)) {
        self.raw(&["<", name, " xmlns:xsi=\"http://www.w3.org/2001/XMLSchema-instance\" xsi:type=\"", kind, "\">"]);
        fill(self);
        self.close(name);
    }

    /// Appends escaped text. Control characters become character references, although XML 1.0 does not allow most of
    /// them, because a parse error is better than a client that sees a different key. Clients with such keys use
    /// `encoding-type=url`.
    fn escape(&mut self, text: &str) {
        let mut rest = text;
        while let Some(index) = rest.bytes().position(needs_escape) {
            self.text.push_str(&rest[..index]);
            match rest.as_bytes()[index] {
                b'<' => self.text.push_str("&lt;"),
                b'>' => self.text.push_str("&gt;"),
                b'&' => self.text.push_str("&amp;"),
                b'"' => self.text.push_str("&quot;"),
                control => write!(self.text, "&#x{control:x};").expect("writing to a String does not fail"),
            }
            rest = &rest[index + 1..];
        }
        self.text.push_str(rest);
    }
}

fn needs_escape(byte: u8) -> bool {
    matches!(byte, b'<' | b'>' | b'&' | b'"') || byte < 0x20 && !matches!(byte, b'\n' | b'\t')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_close_and_text_is_escaped() {
        let bytes = document("R", |r| {
            r.element("A", |a| {
                a.text("T", "a<b>&\"c\r\n\u{1}é");
                a.value("N", 5);
            });
            r.bytes("B", b"x\xff");
        });
        assert_eq!(
            std::str::from_utf8(&bytes).unwrap(),
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<R xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><A>\
             <T>a&lt;b&gt;&amp;&quot;c&#xd;\n&#x1;é</T><N>5</N></A><B>x\u{fffd}</B></R>"
        );
        assert!(plain_document("E", |_| {}).ends_with(b"<E></E>"));
    }
}
