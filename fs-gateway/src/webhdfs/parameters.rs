//! Parses the path and query parameters of a WebHDFS URL.

use std::str::FromStr;

use percent_encoding::{CONTROLS, percent_decode_str, utf8_percent_encode};

use crate::error::{Exception, HdfsError, HdfsResult};
use crate::state::BLOCK_SIZE_ALIGNMENT;

/// The decoded query parameters of a request. Names are in lowercase.
pub(crate) struct Parameters(Vec<(String, String)>);

fn decode(text: &str) -> HdfsResult<String> {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded
        .map(Into::into)
        .map_err(|_| HdfsError::new(Exception::IllegalArgument, format!("`{text}` is not valid UTF-8")))
}

/// Decodes the file path of a URL, and resolves its `.` and `..` segments.
pub(super) fn path(raw: &str) -> HdfsResult<String> {
    let mut parts: Vec<String> = Vec::new();
    for part in raw.split('/').filter(|part| !part.is_empty()) {
        match decode(part)?.as_str() {
            "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part.to_owned()),
        }
    }
    Ok(format!("/{}", parts.join("/")))
}

/// Escapes the characters of `url` that are not ASCII. Hadoop's client sends them as UTF-8, but would read them from a
/// `Location` header as Latin-1, and then write to a different name.
pub(super) fn ascii_url(url: &str) -> String {
    utf8_percent_encode(url, CONTROLS).to_string()
}

/// Returns `url` with `noredirect=true` turned off, so that a request to the result transfers the data.
pub(super) fn without_noredirect(url: &str) -> String {
    let Some((path, query)) = url.split_once('?') else { return url.to_owned() };
    let pairs: Vec<&str> = query
        .split('&')
        .map(|pair| if pair.eq_ignore_ascii_case("noredirect=true") { "noredirect=false" } else { pair })
        .collect();
    format!("{path}?{}", pairs.join("&"))
}

impl Parameters {
    pub fn parse(query: &str) -> HdfsResult<Self> {
        let pair = |pair: &str| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = decode(name)?.to_ascii_lowercase();
            // The error omits the value, which may be a token.
            let value = decode(&value.replace('+', " ")).map_err(|_| Self::invalid_value(&name, "not valid UTF-8"))?;
            Ok((name, value))
        };
        Ok(Self(query.split('&').filter(|pair| !pair.is_empty()).map(pair).collect::<HdfsResult<_>>()?))
    }

    /// Returns the first value of a parameter.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// Returns all values of a repeatable parameter.
    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    fn invalid_value(name: &str, value: &str) -> HdfsError {
        HdfsError::new(Exception::IllegalArgument, format!("Invalid value for webhdfs parameter \"{name}\": {value}"))
    }

    /// Returns the value of a parameter that must be present and not empty.
    pub fn required(&self, name: &str) -> HdfsResult<&str> {
        self.text(name)
            .filter(|value| !value.is_empty())
            .ok_or_else(|| Self::invalid_value(name, "a value is required"))
    }

    /// Parses a number or a case-insensitive boolean (Python clients send `True`). Returns `None` if the parameter is
    /// absent or empty.
    pub fn value<T: FromStr>(&self, name: &str) -> HdfsResult<Option<T>> {
        let Some(value) = self.text(name).filter(|value| !value.is_empty()) else { return Ok(None) };
        value.to_ascii_lowercase().parse().map(Some).map_err(|_| Self::invalid_value(name, value))
    }

    /// Parses a boolean parameter that defaults to `false`.
    pub fn flag(&self, name: &str) -> HdfsResult<bool> {
        Ok(self.value(name)?.unwrap_or(false))
    }

    /// Returns whether a comma-separated parameter contains `option`, ignoring case.
    pub fn has_option(&self, name: &str, option: &str) -> bool {
        self.text(name).unwrap_or_default().split(',').any(|given| given.trim().eq_ignore_ascii_case(option))
    }

    /// Returns the block size of a new file in bytes, or 0 for the default. The size must be a multiple of
    /// [`BLOCK_SIZE_ALIGNMENT`] and fit in a Java `long`, or HDFS clients could not append to the file.
    pub fn block_size(&self) -> HdfsResult<u64> {
        let size = self.value::<i64>("blocksize")?.unwrap_or(0);
        let valid = u64::try_from(size).ok().filter(|size| size.is_multiple_of(BLOCK_SIZE_ALIGNMENT));
        valid.ok_or_else(|| {
            Self::invalid_value("blocksize", &format!("{size} is not a positive multiple of {BLOCK_SIZE_ALIGNMENT}"))
        })
    }

    /// Parses `fsaction`, such as `r-x`, into three permission bits.
    pub fn action(&self) -> HdfsResult<u32> {
        const ACTIONS: [&str; 8] = ["---", "--x", "-w-", "-wx", "r--", "r-x", "rw-", "rwx"];
        let value = self.required("fsaction")?;
        let bits = ACTIONS.iter().position(|action| *action == value);
        bits.map(|bits| bits as u32).ok_or_else(|| Self::invalid_value("fsaction", value))
    }

    /// Parses octal permission bits. Returns `default` if the parameter is absent or empty.
    pub fn mode(&self, name: &str, default: u32) -> HdfsResult<u32> {
        let Some(value) = self.text(name).filter(|value| !value.is_empty()) else { return Ok(default) };
        u32::from_str_radix(value, 8)
            .ok()
            .filter(|mode| *mode <= 0o1777)
            .ok_or_else(|| Self::invalid_value(name, value))
    }

    /// Returns the mode of a new file or directory before the client's umask, if the client sent it.
    pub fn unmasked_mode(&self) -> HdfsResult<Option<u32>> {
        const NAME: &str = "unmaskedpermission";
        self.text(NAME).filter(|value| !value.is_empty()).map(|_| self.mode(NAME, 0)).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_url_paths_and_parameters() {
        for (raw, expected) in
            [("", "/"), ("/a//b/", "/a/b"), ("/a/../b:c", "/b:c"), ("/%2e%2e/x%20y%2Fz", "/x y/z"), ("/..", "/")]
        {
            assert_eq!(path(raw).unwrap(), expected, "{raw}");
        }
        assert!(path("/%ff").is_err());
        let parameters = Parameters::parse("OP=create&n=12&m=644&bad=9z9&flag=true&x&text=a+b%2B").unwrap();
        assert_eq!((parameters.text("op"), parameters.text("text")), (Some("create"), Some("a b+")));
        assert_eq!((parameters.value("n"), parameters.value::<u64>("x")), (Ok(Some(12_u64)), Ok(None)));
        assert_eq!((parameters.mode("m", 0), parameters.mode("none", 0o755)), (Ok(0o644), Ok(0o755)));
        assert_eq!((parameters.flag("flag"), parameters.flag("none")), (Ok(true), Ok(false)));
        assert!(
            parameters.mode("bad", 0).is_err()
                && parameters.value::<u64>("bad").is_err()
                && parameters.required("x").is_err()
        );
    }

    #[test]
    fn escaped_url_is_ascii_and_names_same_path() {
        for raw in ["/a%20b+c", "/é", "/%C3%A9/日本%25"] {
            assert!(ascii_url(raw).is_ascii(), "{raw}");
            assert_eq!(path(&ascii_url(raw)), path(raw));
        }
    }

    #[test]
    fn flags_are_case_insensitive() {
        let parameters = Parameters::parse("a=True&b=FALSE").unwrap();
        assert_eq!((parameters.flag("a"), parameters.flag("b")), (Ok(true), Ok(false)));
        assert_eq!(without_noredirect("/noredirect=true?a&noredirect=True"), "/noredirect=true?a&noredirect=false");
    }

    #[test]
    fn accepts_only_block_sizes_that_hdfs_clients_support() {
        for (text, size) in
            [("", Some(0)), ("512", Some(512)), ("1", None), ("-512", None), ("9223372036854775808", None)]
        {
            assert_eq!(Parameters::parse(&format!("blocksize={text}")).unwrap().block_size().ok(), size, "{text}");
        }
    }

    #[test]
    fn parses_fsaction_in_rwx_order() {
        for (text, bits) in [("---", Some(0)), ("-w-", Some(2)), ("r-x", Some(5)), ("w--", None), ("", None)] {
            assert_eq!(Parameters::parse(&format!("fsaction={text}")).unwrap().action().ok(), bits, "{text}");
        }
    }

    #[test]
    fn options_are_case_insensitive() {
        for (text, expected) in [("REPLACE", true), ("create,+Replace", true), ("NOREPLACE", false), ("", false)] {
            assert_eq!(
                Parameters::parse(&format!("flag={text}")).unwrap().has_option("flag", "REPLACE"),
                expected,
                "{text}"
            );
        }
    }
}
