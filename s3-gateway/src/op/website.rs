//! Static website hosting (S3 API, "PutBucketWebsite", "GetBucketWebsite", "DeleteBucketWebsite"; S3 User Guide,
//! "Website endpoints", "Configuring a redirect").

use std::borrow::Cow;
use std::sync::Arc;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, StatusCode};
use ozone_client::proto::om::v1::website::{Redirect, Rule};
use ozone_client::proto::om::v1::{self as om, SettingKind};
use ozone_common::name::S3_VOLUME;

use super::backend::Backend;
use super::{Admission, Request, serve};
use crate::access::Extras;
use crate::auth::{Claim, RequestHead};
use crate::body::Body;
use crate::connection::Peer;
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::{BucketService, Gateway};
use crate::object_meta::REDIRECT;
use crate::response::Response;
use crate::route::{Op, Query, Target, percent_encode};
use crate::xml::{Element, Writer, document, parse};

/// LIMIT: maximum size of a website configuration in bytes, enough for S3's 50 rules and their key names.
pub(super) const CONFIGURATION_MAX: usize = 256 << 10;
/// LIMIT: maximum number of routing rules per bucket, as in S3.
const RULES_MAX: usize = 50;
pub(super) const ROOT: &str = "WebsiteConfiguration";
/// The request headers that apply to the requested page, but not to an error document (RFC 9110 §13.2.1, §14.2).
const PAGE_HEADERS: [HeaderName; 6] = [
    header::RANGE,
    header::IF_RANGE,
    header::IF_MATCH,
    header::IF_NONE_MATCH,
    header::IF_MODIFIED_SINCE,
    header::IF_UNMODIFIED_SINCE,
];

fn malformed<T>(message: &'static str) -> S3Result<T> {
    Err(S3Error::new(S3Code::MalformedXML, message))
}

fn invalid<T>(message: impl Into<Cow<'static, str>>) -> S3Result<T> {
    Err(S3Error::new(S3Code::InvalidArgument, message))
}

fn parse_protocol(element: &Element<'_>) -> S3Result<String> {
    match element.get("Protocol")?.unwrap_or_default() {
        name @ ("" | "http" | "https") => Ok(name.to_owned()),
        _ => invalid("Protocol must be http or https"),
    }
}

fn parse_host(element: &Element<'_>) -> S3Result<String> {
    let host = element.get("HostName")?.unwrap_or_default();
    // Restrict the characters, because the host name becomes part of a `Location` header.
    match host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.:[]_/~%".contains(&byte)) {
        true => Ok(host.to_owned()),
        false => invalid("HostName contains invalid characters"),
    }
}

pub(super) fn parse_configuration(bytes: &[u8]) -> S3Result<om::Website> {
    let root = parse(bytes, ROOT)?;
    root.allow_only(&["IndexDocument", "ErrorDocument", "RedirectAllRequestsTo", "RoutingRules"])?;
    if let Some(all) = root.child("RedirectAllRequestsTo")? {
        all.allow_only(&["HostName", "Protocol"])?;
        if root.count() > 1 {
            return invalid("RedirectAllRequestsTo cannot be provided in conjunction with other elements");
        }
        let redirect = Redirect { host: parse_host(all)?, protocol: parse_protocol(all)?, ..Redirect::default() };
        if redirect.host.is_empty() {
            return invalid("RedirectAllRequestsTo must contain a HostName");
        }
        return Ok(om::Website { all: Some(redirect), ..om::Website::default() });
    }
    let Some(index) = root.child("IndexDocument")? else {
        return invalid("a value for IndexDocument Suffix must be provided if RedirectAllRequestsTo is empty");
    };
    index.allow_only(&["Suffix"])?;
    let index = index.require("Suffix")?.to_owned();
    if index.is_empty() || index.contains('/') {
        return invalid("the IndexDocument Suffix is not well formed: it must not be empty or contain a slash");
    }
    let error = match root.child("ErrorDocument")? {
        None => String::new(),
        Some(error) => {
            error.allow_only(&["Key"])?;
            error.require("Key")?.to_owned()
        }
    };
    let rules = match root.child("RoutingRules")? {
        None => Vec::new(),
        Some(list) => {
            list.allow_only(&["RoutingRule"])?;
            list.all("RoutingRule").map(parse_rule).collect::<S3Result<Vec<_>>>()?
        }
    };
    if rules.len() > RULES_MAX {
        return invalid(format!("{} routing rules exceed the maximum of {RULES_MAX}", rules.len()));
    }
    Ok(om::Website { index, error, all: None, rules })
}

fn parse_rule(rule: &Element<'_>) -> S3Result<Rule> {
    rule.allow_only(&["Condition", "Redirect"])?;
    let mut parsed = Rule::default();
    if let Some(condition) = rule.child("Condition")? {
        condition.allow_only(&["KeyPrefixEquals", "HttpErrorCodeReturnedEquals"])?;
        if condition.count() == 0 {
            return invalid("a Condition cannot be empty");
        }
        parsed.is_conditional = true;
        parsed.prefix = condition.get("KeyPrefixEquals")?.unwrap_or_default().to_owned();
        parsed.error = condition.number("HttpErrorCodeReturnedEquals")?.unwrap_or_default();
        if parsed.error != 0 && !(400..600).contains(&parsed.error) {
            return invalid("the provided HTTP error code is not valid: valid codes are 4XX or 5XX");
        }
    }
    let Some(to) = rule.child("Redirect")? else { return malformed("a RoutingRule must contain a Redirect") };
    to.allow_only(&["HostName", "Protocol", "HttpRedirectCode", "ReplaceKeyPrefixWith", "ReplaceKeyWith"])?;
    if to.count() == 0 {
        return invalid("a Redirect cannot be empty");
    }
    let redirect = Redirect {
        host: parse_host(to)?,
        protocol: parse_protocol(to)?,
        code: to.number("HttpRedirectCode")?.unwrap_or_default(),
        prefix: to.get("ReplaceKeyPrefixWith")?.map(str::to_owned),
        key: to.get("ReplaceKeyWith")?.map(str::to_owned),
    };
    if !matches!(redirect.code, 0 | 301..=303 | 305 | 307 | 308) {
        return invalid("the provided HTTP redirect code is not valid: valid codes are 3XX except 300 and 304");
    }
    if redirect.prefix.is_some() && redirect.key.is_some() {
        return invalid("you can only define ReplaceKeyPrefix or ReplaceKey but not both");
    }
    parsed.redirect = Some(redirect);
    Ok(parsed)
}

fn write_if_not_empty(out: &mut Writer, name: &'static str, text: &str) {
    if !text.is_empty() {
        out.text(name, text);
    }
}

fn write_rule(out: &mut Writer, rule: &Rule) {
    if rule.is_conditional {
        out.element("Condition", |out| {
            if !rule.prefix.is_empty() || rule.error == 0 {
                out.text("KeyPrefixEquals", &rule.prefix);
            }
            if rule.error != 0 {
                out.value("HttpErrorCodeReturnedEquals", rule.error);
            }
        });
    }
    let to = rule.redirect.clone().unwrap_or_default();
    out.element("Redirect", |out| {
        write_if_not_empty(out, "HostName", &to.host);
        if to.code != 0 {
            out.value("HttpRedirectCode", to.code);
        }
        write_if_not_empty(out, "Protocol", &to.protocol);
        if let Some(prefix) = &to.prefix {
            out.text("ReplaceKeyPrefixWith", prefix);
        }
        if let Some(key) = &to.key {
            out.text("ReplaceKeyWith", key);
        }
    });
}

fn configuration_response(website: &om::Website) -> Response {
    Response::xml(document(ROOT, |out| {
        if let Some(all) = &website.all {
            return out.element("RedirectAllRequestsTo", |out| {
                out.text("HostName", &all.host);
                write_if_not_empty(out, "Protocol", &all.protocol);
            });
        }
        out.element("IndexDocument", |out| out.text("Suffix", &website.index));
        if !website.error.is_empty() {
            out.element("ErrorDocument", |out| out.text("Key", &website.error));
        }
        if !website.rules.is_empty() {
            out.element("RoutingRules", |out| {
                website.rules.iter().for_each(|rule| out.element("RoutingRule", |out| write_rule(out, rule)));
            });
        }
    }))
}

impl<B: Backend> BucketService<B> {
    /// Returns a bucket's website configuration.
    pub(super) async fn get_bucket_website(&self, request: Request) -> S3Result<Response> {
        let website: Option<om::Website> = self.shared.get_setting(&request, SettingKind::Website).await?;
        website.map(|website| configuration_response(&website)).ok_or_else(|| S3Code::NoSuchWebsiteConfiguration.into())
    }

    /// Replaces a bucket's website configuration.
    pub(super) async fn put_bucket_website(&self, mut request: Request) -> S3Result<Response> {
        let (bytes, _reservation) = self.shared.read_document(&mut request, CONFIGURATION_MAX).await?;
        self.shared.put_setting(&request, SettingKind::Website, &parse_configuration(&bytes)?).await?;
        Ok(Response::ok())
    }
}

/// Applies the first routing rule that matches, and returns the redirect's status, destination and encoded path.
/// `error` is the error status of the object's lookup, or `None` before the lookup.
fn find_redirect(
    website: &om::Website,
    key: &str,
    error: Option<StatusCode>,
) -> Option<(StatusCode, Redirect, String)> {
    let error = error.map_or(0, |status| u32::from(status.as_u16()));
    let is_match = |rule: &&Rule| key.starts_with(&*rule.prefix) && rule.error == error;
    let rule = website.rules.iter().find(is_match)?;
    let to = rule.redirect.clone().unwrap_or_default();
    let rest = key.get(rule.prefix.len()..).unwrap_or_default();
    let key = match (&to.key, &to.prefix) {
        (Some(key), _) => encode_replacement(key),
        (None, Some(prefix)) => encode_replacement(prefix) + &encode_path(rest),
        (None, None) => encode_path(key),
    };
    let code = StatusCode::from_u16(to.code as u16).ok().filter(|_| to.code != 0);
    Some((code.unwrap_or(StatusCode::MOVED_PERMANENTLY), to, key))
}

fn encode_path(key: &str) -> String {
    let mut path = Vec::new();
    percent_encode(key.as_bytes(), true, &mut path);
    String::from_utf8_lossy(&path).into_owned()
}

/// Encodes the replacement in a routing rule. It can start a query or a fragment, as `#!/` does for a single-page app.
fn encode_replacement(text: &str) -> String {
    let (key, rest) = text.split_at(text.find(['?', '#']).unwrap_or(text.len()));
    let encode = |c: char| if c.is_ascii_graphic() { c.to_string() } else { encode_path(&c.to_string()) };
    encode_path(key) + &rest.chars().map(encode).collect::<String>()
}

/// Builds a redirect to an encoded path. The request's query follows it, unless the path has a query or a fragment.
fn redirect_response(code: StatusCode, to: &Redirect, path: &str, request: &PageRequest<'_>) -> S3Result<Response> {
    let host = if to.host.is_empty() { request.host } else { &to.host };
    let protocol = if to.protocol.is_empty() { request.scheme } else { &to.protocol };
    let keeps_query = !request.query.is_empty() && !path.contains(['?', '#']);
    let path = if keeps_query { format!("{path}?{}", request.query) } else { path.to_owned() };
    // A browser would interpret the relative URL `//name/…` as a different host.
    let is_relative = to.host.is_empty() && to.protocol.is_empty() && !path.starts_with('/');
    let url = if is_relative { format!("/{path}") } else { format!("{protocol}://{host}/{path}") };
    Response::new(code).text(header::LOCATION, &url)
}

/// Returns a redirect if the object has `x-amz-website-redirect-location` set.
fn object_redirect(page: &Response) -> Option<Response> {
    let location = page.headers.get(REDIRECT)?.clone();
    Some(Response::new(StatusCode::MOVED_PERMANENTLY).header(header::LOCATION, location))
}

/// A browser's request to a website endpoint.
pub(crate) struct PageRequest<'a> {
    /// The connection's URL scheme: `http` or `https`.
    pub scheme: &'a str,
    /// The host name that the browser used.
    pub host: &'a str,
    /// The decoded path, without its leading slash.
    pub path: &'a str,
    /// The query as the browser sent it, without the `?`.
    pub query: &'a str,
    /// Whether the request is a HEAD, whose response has no body.
    pub is_head: bool,
}

/// Serves a page of a website, or the redirect, index document or error document that replaces it. `fetch` reads an
/// object with the visitor's permissions. Its flag selects whether the request's range and preconditions apply.
///
/// # Errors
/// Server errors (5xx). The error document does not replace them, so that the browser can retry.
pub(crate) async fn serve_page<F>(
    site: &om::Website,
    request: &PageRequest<'_>,
    fetch: impl Fn(String, bool) -> F,
) -> S3Result<Response>
where
    F: Future<Output = S3Result<Response>>,
{
    if let Some(all) = &site.all {
        return redirect_response(StatusCode::MOVED_PERMANENTLY, all, &encode_path(request.path), request);
    }
    if let Some((code, to, key)) = find_redirect(site, request.path, None) {
        return redirect_response(code, &to, &key, request);
    }
    let is_directory = request.path.is_empty() || request.path.ends_with('/');
    let key = if is_directory { format!("{}{}", request.path, site.index) } else { request.path.to_owned() };
    let error = match fetch(key.clone(), true).await {
        Ok(page) => return Ok(object_redirect(&page).unwrap_or(page)),
        Err(error) if error.code.status().is_server_error() => return Err(error),
        // The page exists, so the error document does not apply. A redirect ignores ranges and preconditions.
        Err(error) if matches!(error.code, S3Code::InvalidRange | S3Code::PreconditionFailed) => {
            let redirect = fetch(key, false).await.ok().and_then(|page| object_redirect(&page));
            return Ok(redirect.unwrap_or_else(|| error_page(&error, request.is_head)));
        }
        Err(error) => error,
    };
    let status = error.code.status();
    if let Some((code, to, key)) = find_redirect(site, request.path, Some(status)) {
        return redirect_response(code, &to, &key, request);
    }
    if !is_directory && fetch(format!("{}/{}", request.path, site.index), false).await.is_ok() {
        let path = encode_path(request.path) + "/";
        let same_host = Redirect::default();
        return redirect_response(StatusCode::FOUND, &same_host, &path, request);
    }
    if !site.error.is_empty()
        && let Ok(page) = fetch(site.error.clone(), false).await
    {
        return Ok(Response { status, ..page }.with_headers(error_headers(&error)));
    }
    Ok(error_page(&error, request.is_head))
}

/// Handles a request to a bucket's website endpoint. The request is anonymous, so it can read only public objects.
pub(crate) async fn serve_website<B: Backend>(
    gateway: &Arc<Gateway<B>>,
    id: &Arc<str>,
    method: &Method,
    peer: Peer,
    site: (&str, &str),
    path_and_query: &str,
    headers: &HeaderMap,
) -> Response {
    let is_head = *method == Method::HEAD;
    let (bucket, host) = site;
    let (path, query) = path_and_query.split_once('?').unwrap_or((path_and_query, ""));
    let result = async {
        if !is_head && *method != Method::GET {
            return Err(S3Error::new(S3Code::MethodNotAllowed, "a website endpoint supports only GET and HEAD")
                .header(header::ALLOW, HeaderValue::from_static("GET, HEAD")));
        }
        let target = Target::parse(path, Some(bucket))?;
        let (Target::Bucket(name) | Target::Object(name, _)) = &target else { return Err(S3Code::NoSuchBucket.into()) };
        let cached_bucket = gateway.buckets.bucket_for_browser(id, S3_VOLUME, name).await?;
        let website = cached_bucket.settings.website.as_ref().ok_or(S3Code::NoSuchWebsiteConfiguration)?;
        let key = match &target {
            Target::Object(_, key) => String::from_utf8_lossy(key.as_bytes()).into_owned(),
            _ => String::new(),
        };
        let fetch = |key: String, is_requested_page: bool| async move {
            let path = format!("/{}", encode_path(&key));
            let query = Query::default();
            let no_headers = HeaderMap::new();
            let head = RequestHead {
                method,
                path: &path,
                query: &query,
                headers: &no_headers,
                host_bucket: Some(bucket),
                other_hosts: &[],
                client: Default::default(),
            };
            let authenticated =
                gateway.access.authenticator.authenticate(head, gateway.shared.env.clock.now_ms()).await?;
            // Forward only the range, the preconditions, and the headers that policy conditions can test.
            let forwarded = PAGE_HEADERS.into_iter().filter(|_| is_requested_page);
            let forwarded = forwarded.chain([header::REFERER, header::USER_AGENT]);
            let forwarded = forwarded.filter_map(|name| Some((name.clone(), headers.get(name)?.clone())));
            let request = Request {
                identity: authenticated.identity,
                id: id.clone(),
                op: if is_head { Op::HeadObject } else { Op::GetObject },
                target: Target::parse(&path, Some(bucket))?,
                query,
                headers: forwarded.collect(),
                body: Body::empty(gateway.shared.md5.clone())?,
                peer,
                connection: Default::default(),
                extras: Extras { is_website: true, ..Extras::default() },
                admission: Admission::None,
            };
            serve(gateway, request, &mut Claim::default()).await
        };
        serve_page(website, &PageRequest { scheme: peer.scheme(), host, path: &key, query, is_head }, fetch).await
    };
    let result = result.await;
    result.unwrap_or_else(|error| {
        error.log(id);
        error_page(&error, is_head)
    })
}

/// Returns the headers that identify an error if the body is an error document or absent.
fn error_headers(error: &S3Error) -> HeaderMap {
    let fields = [("x-amz-error-code", error.code.name()), ("x-amz-error-message", &*error.message)];
    let header =
        |(name, text): (_, &str)| Some((HeaderName::from_static(name), HeaderValue::from_bytes(text.as_bytes()).ok()?));
    fields.into_iter().filter_map(header).collect()
}

/// Renders an error as an HTML page.
pub(crate) fn error_page(error: &S3Error, is_head: bool) -> Response {
    let status = error.code.status();
    let html = HeaderValue::from_static("text/html; charset=utf-8");
    let response = Response::for_error(error).with_headers(error_headers(error)).header(header::CONTENT_TYPE, html);
    if is_head {
        return response;
    }
    let name = error.code.name();
    let message = quick_xml::escape::partial_escape(&*error.message);
    let page = format!(
        "<html><head><title>{status}</title></head><body><h1>{status}</h1><ul><li>Code: {name}</li><li>Message: {message}</li></ul></body></html>\n"
    );
    response.bytes(page.into())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::op::test_support::{Fixture, call};
    use crate::response::Payload;

    const INDEX: &str = "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>";

    fn site(text: &str) -> String {
        format!("<{ROOT}>{text}</{ROOT}>")
    }

    #[tokio::test]
    async fn validates_and_round_trips_configurations() {
        let fixture = Fixture::new().await;
        for text in [
            "<RedirectAllRequestsTo><HostName>example.com</HostName><Protocol>https</Protocol></RedirectAllRequestsTo>"
                .to_owned(),
            INDEX.to_owned(),
            format!(
                "{INDEX}<ErrorDocument><Key>e &amp; é</Key></ErrorDocument><RoutingRules><RoutingRule><Condition><KeyPrefixEquals>a/</KeyPrefixEquals>\
                 <HttpErrorCodeReturnedEquals>404</HttpErrorCodeReturnedEquals></Condition><Redirect><HostName>x</HostName><HttpRedirectCode>302\
                 </HttpRedirectCode><Protocol>http</Protocol><ReplaceKeyPrefixWith></ReplaceKeyPrefixWith></Redirect></RoutingRule><RoutingRule>\
                 <Redirect><ReplaceKeyWith>k</ReplaceKeyWith></Redirect></RoutingRule></RoutingRules>"
            ),
        ] {
            fixture.send(call("PUT", "/bucket?website").body(site(&text))).await.ok();
            let response = fixture.send(call("GET", "/bucket?website")).await.ok();
            assert!(String::from_utf8_lossy(&response.body).contains(&text), "{:?}", response.body);
        }
        fixture.send(call("DELETE", "/bucket?website")).await.assert_status(204, "");
        fixture.send(call("GET", "/bucket?website")).await.assert_status(404, "NoSuchWebsiteConfiguration");
        let rule = |text: &str| format!("{INDEX}<RoutingRules><RoutingRule>{text}</RoutingRule></RoutingRules>");
        for (text, code) in [
            (String::new(), "InvalidArgument"),
            ("<Other/>".into(), "MalformedXML"),
            ("<IndexDocument><Suffix></Suffix></IndexDocument>".into(), "InvalidArgument"),
            ("<IndexDocument><Suffix>a/b</Suffix></IndexDocument>".into(), "InvalidArgument"),
            (
                format!("{INDEX}<RedirectAllRequestsTo><HostName>x</HostName></RedirectAllRequestsTo>"),
                "InvalidArgument",
            ),
            ("<RedirectAllRequestsTo><HostName>a b</HostName></RedirectAllRequestsTo>".into(), "InvalidArgument"),
            ("<RedirectAllRequestsTo><Protocol>http</Protocol></RedirectAllRequestsTo>".into(), "InvalidArgument"),
            (rule(""), "MalformedXML"),
            (rule("<Redirect/>"), "InvalidArgument"),
            (rule("<Condition/><Redirect><HostName>x</HostName></Redirect>"), "InvalidArgument"),
            (rule("<Redirect><Protocol>ftp</Protocol></Redirect>"), "InvalidArgument"),
            (rule("<Redirect><HttpRedirectCode>200</HttpRedirectCode></Redirect>"), "InvalidArgument"),
            (
                rule(
                    "<Redirect><ReplaceKeyWith>a</ReplaceKeyWith><ReplaceKeyPrefixWith>b</ReplaceKeyPrefixWith></Redirect>",
                ),
                "InvalidArgument",
            ),
        ] {
            fixture.send(call("PUT", "/bucket?website").body(site(&text))).await.assert_status(400, code);
        }
    }

    #[tokio::test]
    async fn object_redirect_is_served_but_not_copied() {
        let fixture = Fixture::with_config(|config| config.block_public_access = false).await;
        let public = r#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::bucket/*"}}"#;
        fixture.send(call("PUT", "/bucket?policy").body(public)).await.assert_status(204, "");
        fixture.send(call("PUT", "/bucket?website").body(site(INDEX))).await.ok();
        fixture.send(call("PUT", "/bucket/old").header(REDIRECT, "/new").body("x")).await.ok();
        let copy = |from: &str, to: &str| call("PUT", to).header("x-amz-copy-source", from);
        fixture.send(copy("/bucket/old", "/bucket/copy")).await.ok();
        fixture.put("away", "x").await;
        fixture.send(copy("/bucket/away", "/bucket/away").header(REDIRECT, "https://example.com/")).await.ok();
        let peer = Peer { client: std::net::Ipv4Addr::LOCALHOST.into(), secure: false, tls_version: None };
        let (id, headers) = (Arc::<str>::from("ID"), HeaderMap::new());
        for (key, status, to) in
            [("old", 301, Some("/new")), ("copy", 200, None), ("away", 301, Some("https://example.com/"))]
        {
            assert_eq!(fixture.get(key).await.ok().header(REDIRECT), to, "{key}");
            let path = format!("/{key}");
            let page =
                serve_website(&fixture.gateway, &id, &Method::GET, peer, ("bucket", "site"), &path, &headers).await;
            let location = page.headers.get(header::LOCATION).map(|url| url.to_str().unwrap());
            assert_eq!((page.status.as_u16(), location), (status, to), "{key}");
        }
    }

    #[tokio::test]
    async fn missing_page_is_404_only_where_the_visitor_may_read() {
        let fixture = Fixture::with_config(|config| config.block_public_access = false).await;
        let public = r#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::bucket/open/*"}}"#;
        fixture.send(call("PUT", "/bucket?policy").body(public)).await.assert_status(204, "");
        fixture.send(call("PUT", "/bucket?website").body(site(INDEX))).await.ok();
        let peer = Peer { client: std::net::Ipv4Addr::LOCALHOST.into(), secure: false, tls_version: None };
        let (id, headers) = (Arc::<str>::from("ID"), HeaderMap::new());
        for (path, status) in [("/open/absent", 404), ("/absent", 403)] {
            let page =
                serve_website(&fixture.gateway, &id, &Method::GET, peer, ("bucket", "site"), path, &headers).await;
            assert_eq!(page.status, status, "{path}");
        }
        fixture.send(call("GET", "/bucket/open/absent").user("")).await.assert_status(403, "AccessDenied");
    }

    #[tokio::test]
    async fn snapshots_are_not_served() {
        let fixture = Fixture::with_config(|config| config.block_public_access = false).await;
        let public = r#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:Get*", "Resource": "arn:aws:s3:::bucket/*"}}"#;
        fixture.send(call("PUT", "/bucket?policy").body(public)).await.assert_status(204, "");
        fixture.send(call("PUT", "/bucket?website").body(site(INDEX))).await.ok();
        let peer = Peer { client: std::net::Ipv4Addr::LOCALHOST.into(), secure: false, tls_version: None };
        let (id, headers) = (Arc::<str>::from("ID"), HeaderMap::new());
        for (key, status) in [("page", 200), (".snapshot/s/page", 403)] {
            fixture.put(key, "text").await;
            let path = format!("/{key}");
            let page =
                serve_website(&fixture.gateway, &id, &Method::GET, peer, ("bucket", "site"), &path, &headers).await;
            assert_eq!(page.status, status, "{key}");
        }
    }

    #[tokio::test]
    async fn serves_pages_redirects_and_error_documents() {
        let objects: BTreeMap<&str, Result<&str, S3Code>> = [
            ("index.html", Ok("home")),
            ("docs/index.html", Ok("docs")),
            ("page", Ok("page")),
            ("secret", Err(S3Code::AccessDenied)),
            ("busy", Err(S3Code::SlowDown)),
            ("error.html", Ok("sorry")),
        ]
        .into();
        let fetch = |key: String, _| {
            let found = objects.get(&*key).copied().unwrap_or(Err(S3Code::NoSuchKey));
            async move { found.map(|text| Response::ok().bytes(text.into())).map_err(S3Error::from) }
        };
        let rule = |prefix: &str, error: u32, redirect: Redirect| Rule {
            prefix: prefix.into(),
            error,
            redirect: Some(redirect),
            is_conditional: true,
        };
        let to = Redirect::default;
        let site = om::Website {
            index: "index.html".into(),
            error: "error.html".into(),
            rules: vec![
                rule("old/", 0, Redirect { prefix: Some("new/".into()), ..to() }),
                rule("gone", 0, Redirect { prefix: Some(String::new()), ..to() }),
                rule("away/", 0, Redirect { host: "example.com".into(), protocol: "https".into(), code: 307, ..to() }),
                rule("app/", 404, Redirect { prefix: Some("#!/".into()), ..to() }),
                rule("lost/", 404, Redirect { key: Some("a page".into()), ..to() }),
            ],
            ..om::Website::default()
        };
        for (path, status, expected) in [
            ("", 200, "home"),
            ("docs/", 200, "docs"),
            ("docs", 302, "/docs/"),
            ("page", 200, "page"),
            ("old/x y", 301, "/new/x%20y"),
            ("gone/other.example/", 301, "http://site//other.example/"),
            ("away/x", 307, "https://example.com/away/x"),
            ("old/x?a=%20", 301, "/new/x?a=%20"),
            ("app/x#y?a", 301, "/#!/x%23y"),
            ("lost/x", 301, "/a%20page"),
            ("absent", 404, "sorry"),
            ("absent/", 404, "sorry"),
            ("secret", 403, "sorry"),
        ] {
            let (path, query) = path.split_once('?').unwrap_or((path, ""));
            let request = PageRequest { scheme: "http", host: "site", path, query, is_head: false };
            let Response { status: found, headers, body } = serve_page(&site, &request, fetch).await.unwrap();
            assert_eq!(found.as_u16(), status, "{path}");
            match headers.get(header::LOCATION) {
                Some(url) => assert_eq!(url, expected, "{path}"),
                None => assert!(matches!(body, Payload::Full(text) if text == expected), "{path}"),
            }
        }
        let request = |path| PageRequest { scheme: "https", host: "site", path, query: "", is_head: false };
        assert_eq!(serve_page(&site, &request("busy"), fetch).await.err().unwrap().code, S3Code::SlowDown);
        let plain = om::Website { index: "index.html".into(), ..om::Website::default() };
        let page = serve_page(&plain, &request("absent"), fetch).await.unwrap();
        assert!(page.status == 404 && matches!(page.body, Payload::Full(text) if text.starts_with(b"<html>")));
        let all = om::Website { all: Some(Redirect { host: "other".into(), ..to() }), ..om::Website::default() };
        assert_eq!(serve_page(&all, &request("a"), fetch).await.unwrap().headers[header::LOCATION], "https://other/a");
    }
}
