//! Parses untrusted XML into a tree of elements and text, with limits on size, depth and element count.
//!
//! Only the five predefined entities and character references are supported. A document type declaration is rejected,
//! which rules out entity expansion. Namespaces and attributes are ignored, because S3 accepts documents with or
//! without its namespace.

use std::borrow::Cow;

use quick_xml::Reader;
use quick_xml::events::{BytesStart, Event};

use crate::error::{S3Code, S3Error, S3Result};

// LIMIT: maximum nesting depth of elements. The S3 documents that the gateway parses are much shallower.
const DEPTH_MAX: usize = 16;
// LIMIT: maximum number of elements in a document. The largest valid one has 10,000 parts of up to eight elements each.
const ELEMENTS_MAX: usize = 100_000;

/// An XML element with its text and child elements.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Element<'a> {
    name: &'a str,
    text: Cow<'a, str>,
    children: Vec<Element<'a>>,
}

/// Parses a complete document whose root element must be named `root`.
///
/// # Errors
/// `MalformedXML` if the document is not well-formed, is not UTF-8, has a different root, or exceeds a limit.
pub(crate) fn parse<'a>(bytes: &'a [u8], root: &str) -> S3Result<Element<'a>> {
    let text = std::str::from_utf8(bytes).map_err(|_| malformed("the document is not valid UTF-8"))?;
    let element = parse_tree(text.strip_prefix('\u{feff}').unwrap_or(text))?;
    match element.name == root {
        true => Ok(element),
        false => Err(malformed(format!("expected the root element `{root}`, found `{}`", truncate(element.name)))),
    }
}

fn parse_tree(text: &str) -> S3Result<Element<'_>> {
    let mut reader = Reader::from_str(text);
    let mut open: Vec<Element<'_>> = Vec::new();
    let mut root = None;
    let mut count = 0;
    loop {
        let event =
            reader.read_event().map_err(|error| malformed(format!("the document is not well-formed: {error}")))?;
        match event {
            Event::Start(_) | Event::Empty(_) if root.is_some() => {
                return Err(malformed("the document has more than one root element"));
            }
            Event::Start(start) => {
                count += 1;
                if open.len() == DEPTH_MAX || count > ELEMENTS_MAX {
                    return Err(malformed("the document has too many elements or is nested too deeply"));
                }
                open.push(start_element(text, &start)?);
            }
            Event::Empty(start) => {
                count += 1;
                if count > ELEMENTS_MAX {
                    return Err(malformed("the document has too many elements"));
                }
                close_element(start_element(text, &start)?, &mut open, &mut root);
            }
            Event::End(_) => match open.pop() {
                Some(element) => close_element(element, &mut open, &mut root),
                None => return Err(malformed("an end tag has no matching start tag")),
            },
            Event::Text(fragment) => append_text(fragment.xml10_content(), &mut open)?,
            Event::CData(fragment) => append_text(fragment.xml10_content(), &mut open)?,
            Event::GeneralRef(reference) => {
                let resolved = match reference.resolve_char_ref() {
                    Ok(Some(character)) => Some(character),
                    Ok(None) => predefined_entity(&reference),
                    Err(_) => None,
                };
                let Some(character) = resolved else {
                    return Err(malformed(format!("the entity `{}` is not defined", truncate(&reference))));
                };
                append_text(Cow::Owned(character.to_string()), &mut open)?;
            }
            Event::DocType(_) => return Err(malformed("a document type declaration is not allowed")),
            Event::Comment(_) | Event::Decl(_) | Event::PI(_) => {}
            Event::Eof => break,
        }
    }
    match root {
        Some(root) if open.is_empty() => Ok(root),
        _ => Err(malformed("the document is incomplete")),
    }
}

fn start_element<'a>(text: &'a str, start: &BytesStart<'_>) -> S3Result<Element<'a>> {
    if start.attributes().any(|attribute| attribute.is_err()) {
        return Err(malformed("an attribute is not well-formed"));
    }
    // The name from the reader lives only as long as its event. Borrow the same bytes from the input text, which lives
    // longer.
    let name = start.local_name().into_inner();
    let offset = (name.as_ptr() as usize).wrapping_sub(text.as_ptr() as usize);
    let name = text
        .get(offset..offset.wrapping_add(name.len()))
        .ok_or_else(|| malformed("failed to locate an element name in the input"))?;
    Ok(Element { name, ..Element::default() })
}

fn close_element<'a>(element: Element<'a>, open: &mut [Element<'a>], root: &mut Option<Element<'a>>) {
    match open.last_mut() {
        Some(parent) => parent.children.push(element),
        None => *root = Some(element),
    }
}

fn append_text<'a>(fragment: Cow<'a, str>, open: &mut [Element<'a>]) -> S3Result<()> {
    match open.last_mut() {
        Some(element) if element.text.is_empty() => element.text = fragment,
        Some(element) => element.text.to_mut().push_str(&fragment),
        None if fragment.trim().is_empty() => {}
        None => return Err(malformed("the document has text outside the root element")),
    }
    Ok(())
}

fn predefined_entity(name: &str) -> Option<char> {
    match name {
        "lt" => Some('<'),
        "gt" => Some('>'),
        "amp" => Some('&'),
        "quot" => Some('"'),
        "apos" => Some('\''),
        _ => None,
    }
}

/// Returns a `MalformedXML` error with the given message.
fn malformed(message: impl Into<Cow<'static, str>>) -> S3Error {
    S3Error::new(S3Code::MalformedXML, message)
}

fn truncate(text: &str) -> String {
    text.chars().take(40).collect()
}

impl<'a> Element<'a> {
    /// Returns the element's name, without a namespace prefix.
    #[cfg(test)]
    pub fn name(&self) -> &'a str {
        self.name
    }

    /// Returns the element's text, untrimmed.
    #[cfg(test)]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the child elements.
    #[cfg(test)]
    pub fn children(&self) -> &[Element<'a>] {
        &self.children
    }

    /// Checks that every child has one of the given names, so that unknown parts of a configuration are not silently
    /// ignored.
    ///
    /// # Errors
    /// `MalformedXML` if a child has any other name.
    pub fn allow_only(&self, names: &[&str]) -> S3Result<()> {
        match self.children.iter().find(|child| !names.contains(&child.name)) {
            None => Ok(()),
            Some(other) => {
                Err(malformed(format!("unexpected element `{}` in `{}`", truncate(other.name), truncate(self.name))))
            }
        }
    }

    /// Returns all children called `name`, in order.
    pub fn all<'s>(&'s self, name: &'s str) -> impl Iterator<Item = &'s Element<'a>> {
        self.children.iter().filter(move |child| child.name == name)
    }

    /// Returns the text of the only child called `name`, or `None` if there is no such child.
    ///
    /// # Errors
    /// `MalformedXML` if there are several such children, or if the child contains elements.
    pub fn get<'s>(&'s self, name: &str) -> S3Result<Option<&'s str>> {
        let mut found = self.children.iter().filter(|child| child.name == name);
        match (found.next(), found.next()) {
            (None, _) => Ok(None),
            (Some(only), None) if only.children.is_empty() => Ok(Some(&only.text)),
            _ => Err(malformed(format!("expected a single text element `{name}` in `{}`", truncate(self.name)))),
        }
    }

    /// Returns the number of children.
    pub fn count(&self) -> usize {
        self.children.len()
    }

    /// Returns the only child called `name`, or `None` if there is no such child.
    ///
    /// # Errors
    /// `MalformedXML` if there are several such children.
    pub fn child(&self, name: &str) -> S3Result<Option<&Element<'a>>> {
        let mut found = self.children.iter().filter(|child| child.name == name);
        match (found.next(), found.next()) {
            (only, None) => Ok(only),
            _ => Err(malformed(format!("expected at most one element `{name}` in `{}`", truncate(self.name)))),
        }
    }

    /// Returns the text of each child called `name`.
    ///
    /// # Errors
    /// `MalformedXML` if one of these children contains elements.
    pub fn texts(&self, name: &str) -> S3Result<Vec<String>> {
        let texts = self.children.iter().filter(|child| child.name == name).map(|child| match child.children[..] {
            [] => Ok(child.text.clone().into_owned()),
            _ => Err(malformed(format!("`{name}` must contain text, not elements"))),
        });
        texts.collect()
    }

    /// Like [`Element::get`], but parses the text as a number.
    ///
    /// # Errors
    /// `MalformedXML` if the text is not a number in the range of `N`.
    pub fn number<N: std::str::FromStr>(&self, name: &str) -> S3Result<Option<N>> {
        let number = |text: &str| {
            text.trim().parse().map_err(|_| malformed(format!("`{name}` is not a number or is out of range")))
        };
        self.get(name)?.map(number).transpose()
    }

    /// Like [`Element::get`], but the child must exist.
    ///
    /// # Errors
    /// `MalformedXML` if the child is missing.
    pub fn require<'s>(&'s self, name: &str) -> S3Result<&'s str> {
        self.get(name)?
            .ok_or_else(|| malformed(format!("`{}` is missing the required element `{name}`", truncate(self.name))))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parses_elements_text_and_references() {
        let text = "\u{feff}<?xml version='1.0'?><!-- c --><a:Delete xmlns:a='x' q='1'>\n <Object><Key>a&amp;b&#x41;&#13;<![CDATA[<c>]]></Key></Object>\
                    <Object><Key/></Object><Quiet> true </Quiet></a:Delete>\n";
        let root = parse(text.as_bytes(), "Delete").unwrap();
        let keys: Vec<&str> = root.all("Object").map(|object| object.require("Key").unwrap()).collect();
        assert_eq!(keys, ["a&bA\r<c>", ""]);
        assert_eq!(root.get("Quiet").unwrap(), Some(" true "));
        assert_eq!(root.get("Other").unwrap(), None);
        assert_eq!(root.get("Object").unwrap_err().code, S3Code::MalformedXML, "several");
        assert_eq!(root.require("Other").unwrap_err().code, S3Code::MalformedXML);
        assert_eq!((root.children.len(), root.children[2].name), (3, "Quiet"));
    }

    fn nested_document(depth: usize) -> String {
        format!("<R>{}{}</R>", "<a>".repeat(depth - 1), "</a>".repeat(depth - 1))
    }

    #[test]
    fn rejects_malformed_and_malicious_documents() {
        let billion_laughs = "<!DOCTYPE R [<!ENTITY a \"aaaa\">]><R>&a;</R>".to_owned();
        let many = format!("<R>{}</R>", "<a/>".repeat(ELEMENTS_MAX));
        for text in [
            String::new(),
            "   ".into(),
            "text".into(),
            "<R>".into(),
            "<R></S>".into(),
            "</R>".into(),
            "<R/><R/>".into(),
            "<R/>x".into(),
            "<S/>".into(),
            "<R>&nbsp;</R>".into(),
            "<R>&#xD800;</R>".into(),
            "<R>&#0;</R>".into(),
            "<R>&</R>".into(),
            "<R a=<></R>".into(),
            "<R><![CDATA[</R>".into(),
            "<!DOCTYPE R SYSTEM 'file:///etc/passwd'><R/>".into(),
            billion_laughs,
            many,
            nested_document(DEPTH_MAX + 1),
        ] {
            let error = parse(text.as_bytes(), "R").expect_err(&text.chars().take(60).collect::<String>());
            assert_eq!(error.code, S3Code::MalformedXML);
        }
        assert!(parse(b"<R>\xff</R>", "R").is_err());
        assert!(parse(nested_document(DEPTH_MAX).as_bytes(), "R").is_ok());
    }

    proptest! {
        #[test]
        fn written_text_round_trips(key in "\\PC{0,20}") {
            let bytes = crate::xml::document("R", |r| r.text("K", &key));
            let root = parse(&bytes, "R").unwrap();
            prop_assert_eq!(root.require("K").unwrap(), key);
        }
    }

    #[test]
    fn fuzz_documents() {
        let corpus = concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/xml");
        let words: [&[u8]; 7] = [b"<Object>", b"</Object>", b"<Key>", b"&amp;", b"<![CDATA[", b"]]>", b"<!--"];
        ozone_fuzz::fuzz(corpus, &words, |bytes| match parse(bytes, "Delete") {
            Ok(root) => {
                assert!(depth(&root) <= DEPTH_MAX);
                format!("{} {}", root.children.len(), depth(&root))
            }
            Err(error) => error.message.chars().take(40).collect(),
        });
    }

    fn depth(element: &Element<'_>) -> usize {
        1 + element.children.iter().map(depth).max().unwrap_or(0)
    }
}
