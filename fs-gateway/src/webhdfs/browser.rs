//! Protects against cross-site requests. Any web page can make a browser send requests from loopback, with the
//! user's cookies and Kerberos tickets. Such requests are therefore allowed only with a delegation token.

use std::net::IpAddr;

use http::uri::Authority;
use http::{HeaderMap, header};

use crate::error::{Exception, HdfsError, HdfsResult};

/// Rejects a request that may originate from a web page.
pub(super) fn reject_web_pages(headers: &HeaderMap) -> HdfsResult<()> {
    let is_from_page = match headers.get("sec-fetch-site") {
        Some(site) => site != "none",
        // With DNS rebinding, a page's own host name resolves to the gateway, and its reads have neither this header
        // nor `Origin`.
        None => is_browser(headers) && !has_fixed_host(headers),
    };
    if is_from_page || headers.contains_key(header::ORIGIN) {
        let text =
            "a web page needs a delegation token; in a browser, enter a URL with `https`, `localhost` or an IP address";
        return Err(HdfsError::new(Exception::AccessControl, text));
    }
    Ok(())
}

/// Returns whether the user agent is a browser. PowerShell also identifies itself as Mozilla.
fn is_browser(headers: &HeaderMap) -> bool {
    let agent = headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
    agent.starts_with("Mozilla/") && !agent.contains("PowerShell/")
}

/// Returns whether the `Host` header is `localhost` or an IP address, which DNS cannot rebind.
fn has_fixed_host(headers: &HeaderMap) -> bool {
    let authority = headers.get(header::HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let host = authority.as_ref().map_or("", Authority::host);
    host.eq_ignore_ascii_case("localhost") || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn rejects_web_pages_but_allows_clients_and_typed_urls() {
        let browser = "Mozilla/5.0";
        for (agent, host, extra_header, is_allowed) in [
            ("curl/8", "gateway:14000", None, true),
            ("Mozilla/5.0 PowerShell/7", "gateway:14000", None, true),
            (browser, "localhost:14000", None, true),
            (browser, "127.0.0.1", None, true),
            (browser, "[::1]:14000", None, true),
            (browser, "localhost", Some(("sec-fetch-site", "none")), true),
            (browser, "localhost", Some(("sec-fetch-site", "cross-site")), false),
            (browser, "localhost", Some(("sec-fetch-site", "same-site")), false),
            (browser, "localhost", Some(("origin", "null")), false),
            (browser, "localhost.example.com:14000", None, false),
        ] {
            let mut headers = HeaderMap::new();
            for (name, value) in [("user-agent", agent), ("host", host)].into_iter().chain(extra_header) {
                headers.insert(name, HeaderValue::from_static(value));
            }
            assert_eq!(reject_web_pages(&headers).is_ok(), is_allowed, "{headers:?}");
        }
    }
}
