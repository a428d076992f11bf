//! Cross-origin resource sharing (CORS): a bucket's rules, preflight requests, and the CORS headers of responses.
//!
//! See S3 API, "PutBucketCors", "GetBucketCors", "DeleteBucketCors", and S3 User Guide, "Using cross-origin resource
//! sharing".

use std::sync::Arc;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use ozone_client::CallContext;
use ozone_client::proto::om::v1::{self as om, SettingKind, cors::Rule};
use ozone_common::name::{BucketName, S3_VOLUME};

use super::Request;
use super::backend::Backend;
use super::bucket_cache::Bucket;
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::BucketService;
use crate::response::Response;
use crate::xml::{Element, document, parse};

/// LIMIT: maximum size of a CORS configuration in bytes, as in S3.
pub(super) const CONFIGURATION_MAX: usize = 64 << 10;
/// LIMIT: maximum number of CORS rules per bucket, as in S3.
const RULES_MAX: usize = 100;
const ID_LENGTH_MAX: usize = 255;
const METHODS: [&str; 5] = ["GET", "PUT", "POST", "DELETE", "HEAD"];
static VARY: HeaderValue =
    HeaderValue::from_static("Origin, Access-Control-Request-Headers, Access-Control-Request-Method");

/// The CORS-related parts of a cross-origin request.
pub(crate) struct CrossOrigin {
    origin: HeaderValue,
    /// The request's method or, for a preflight, the method of the intended request.
    method: HeaderValue,
    /// The value of `Access-Control-Request-Headers`: the headers of the intended request.
    headers: Option<HeaderValue>,
}

impl CrossOrigin {
    /// Extracts the CORS fields of a request. Returns `None` if the request has no `Origin` header.
    pub fn from_request(method: &http::Method, headers: &HeaderMap) -> Option<Self> {
        let requested_method = headers.get(header::ACCESS_CONTROL_REQUEST_METHOD).cloned();
        Some(Self {
            origin: headers.get(header::ORIGIN)?.clone(),
            method: requested_method.or_else(|| HeaderValue::from_str(method.as_str()).ok())?,
            headers: headers.get(header::ACCESS_CONTROL_REQUEST_HEADERS).cloned(),
        })
    }

    /// Returns the first rule that allows the request, and the origin pattern in that rule that matched.
    fn matching_rule<'r>(&self, cors: &'r om::Cors) -> Option<(&'r Rule, &'r str)> {
        let origin = self.origin.to_str().ok()?;
        let method = self.method.to_str().ok()?;
        let headers = self.headers.as_ref().map_or(Ok(""), HeaderValue::to_str).ok()?.to_ascii_lowercase();
        let headers = || headers.split(',').map(str::trim).filter(|name| !name.is_empty());
        cors.rules.iter().find_map(|rule| {
            let allows =
                |name| rule.headers.iter().any(|allowed| matches_wildcard(&allowed.to_ascii_lowercase(), name));
            let pattern = rule.origins.iter().find(|allowed| matches_wildcard(allowed, origin))?;
            (rule.methods.iter().any(|allowed| allowed == method) && headers().all(allows))
                .then_some((rule, &**pattern))
        })
    }

    /// Adds the CORS response headers to `out` if a rule allows the request.
    fn add_response_headers(&self, cors: &om::Cors, out: &mut HeaderMap) {
        let Some((rule, pattern)) = self.matching_rule(cors) else { return };
        let mut put = |name: HeaderName, value: &str| {
            if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
                out.insert(name, value);
            }
        };
        put(header::ACCESS_CONTROL_ALLOW_METHODS, &rule.methods.join(", "));
        if !rule.exposed.is_empty() {
            put(header::ACCESS_CONTROL_EXPOSE_HEADERS, &rule.exposed.join(", "));
        }
        if let Some(seconds) = rule.max_age {
            put(header::ACCESS_CONTROL_MAX_AGE, &seconds.to_string());
        }
        if pattern == "*" {
            put(header::ACCESS_CONTROL_ALLOW_ORIGIN, "*");
        } else {
            out.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, self.origin.clone());
            out.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        }
        if let Some(headers) = &self.headers {
            out.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, headers.clone());
        }
        out.insert(header::VARY, VARY.clone());
    }
}

/// Returns true if `text` matches `pattern`, in which one `*` may stand for any sequence of characters.
fn matches_wildcard(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == text,
        Some((begin, end)) => text.strip_prefix(begin).is_some_and(|rest| rest.ends_with(end)),
    }
}

pub(super) fn parse_configuration(bytes: &[u8]) -> S3Result<om::Cors> {
    let root = parse(bytes, "CORSConfiguration")?;
    root.allow_only(&["CORSRule"])?;
    let rules: Vec<Rule> = root.all("CORSRule").map(parse_rule).collect::<S3Result<_>>()?;
    match rules.len() {
        1..=RULES_MAX => Ok(om::Cors { rules }),
        count => {
            Err(S3Error::new(S3Code::MalformedXML, format!("expected 1 to {RULES_MAX} CORS rules, found {count}")))
        }
    }
}

fn parse_rule(rule: &Element<'_>) -> S3Result<Rule> {
    let invalid = |message: String| Err(S3Error::new(S3Code::InvalidRequest, message));
    let allowed_elements = ["ID", "AllowedOrigin", "AllowedMethod", "AllowedHeader", "ExposeHeader", "MaxAgeSeconds"];
    rule.allow_only(&allowed_elements)?;
    let rule = Rule {
        id: rule.get("ID")?.unwrap_or_default().to_owned(),
        origins: rule.texts("AllowedOrigin")?,
        methods: rule.texts("AllowedMethod")?,
        headers: rule.texts("AllowedHeader")?,
        exposed: rule.texts("ExposeHeader")?,
        max_age: rule.number("MaxAgeSeconds")?,
    };
    if rule.origins.is_empty() || rule.methods.is_empty() {
        let message = "a CORSRule must contain an AllowedOrigin and an AllowedMethod";
        return Err(S3Error::new(S3Code::MalformedXML, message));
    }
    if rule.id.len() > ID_LENGTH_MAX {
        return invalid(format!("the rule ID exceeds the maximum of {ID_LENGTH_MAX} characters"));
    }
    if let Some(method) = rule.methods.iter().find(|method| !METHODS.contains(&method.as_str())) {
        return invalid(format!("found unsupported HTTP method in CORS config; unsupported method is {method}"));
    }
    let has_multiple_wildcards = |name: &&String| name.matches('*').count() > 1;
    if let Some(origin) = rule.origins.iter().find(has_multiple_wildcards) {
        return invalid(format!("AllowedOrigin \"{origin}\" can not have more than one wildcard"));
    }
    if let Some(name) = rule.headers.iter().find(has_multiple_wildcards) {
        return invalid(format!("AllowedHeader \"{name}\" can not have more than one wildcard"));
    }
    if let Some(name) =
        rule.exposed.iter().find(|name| HeaderName::from_bytes(name.as_bytes()).is_err() || name.contains('*'))
    {
        return invalid(format!("ExposeHeader \"{name}\" must be a valid header name without wildcards"));
    }
    Ok(rule)
}

fn configuration_response(cors: &om::Cors) -> Response {
    Response::xml(document("CORSConfiguration", |out| {
        for rule in &cors.rules {
            out.element("CORSRule", |out| {
                if !rule.id.is_empty() {
                    out.text("ID", &rule.id);
                }
                let lists = [
                    ("AllowedOrigin", &rule.origins),
                    ("AllowedMethod", &rule.methods),
                    ("AllowedHeader", &rule.headers),
                    ("ExposeHeader", &rule.exposed),
                ];
                for (name, list) in lists {
                    list.iter().for_each(|text| out.text(name, text));
                }
                if let Some(seconds) = rule.max_age {
                    out.value("MaxAgeSeconds", seconds);
                }
            });
        }
    }))
}

impl<B: Backend> BucketService<B> {
    /// Returns a bucket's CORS rules.
    pub(super) async fn get_bucket_cors(&self, request: Request) -> S3Result<Response> {
        let cors: Option<om::Cors> = self.shared.get_setting(&request, SettingKind::Cors).await?;
        cors.map(|cors| configuration_response(&cors)).ok_or_else(|| S3Code::NoSuchCORSConfiguration.into())
    }

    /// Replaces a bucket's CORS rules.
    pub(super) async fn put_bucket_cors(&self, mut request: Request) -> S3Result<Response> {
        let (bytes, _reservation) = self.shared.read_document(&mut request, CONFIGURATION_MAX).await?;
        self.shared.put_setting(&request, SettingKind::Cors, &parse_configuration(&bytes)?).await?;
        Ok(Response::ok())
    }

    /// Looks up a bucket for a browser request, without authenticating the user.
    pub(super) async fn bucket_for_browser(
        &self,
        id: &Arc<str>,
        volume: &str,
        bucket: &BucketName,
    ) -> S3Result<Arc<Bucket>> {
        let ctx = CallContext::new(id.clone(), None, self.shared.timeout());
        let name = bucket.as_str();
        Ok(self
            .shared
            .bucket_cache
            .get_anonymous(volume, name, |revision| self.shared.fetch_bucket(&ctx, volume, name, revision))
            .await?)
    }

    /// Handles a CORS preflight request. [`BucketService::add_cors_headers`] adds the headers later, as for any other
    /// response.
    pub(crate) async fn preflight(
        &self,
        id: &Arc<str>,
        headers: &HeaderMap,
        cross_origin: Option<&CrossOrigin>,
        (volume, bucket): (&str, Option<&BucketName>),
    ) -> S3Result<Response> {
        let insufficient = |name: &str| {
            Err(S3Error::new(S3Code::BadRequest, format!("insufficient information: {name} request header needed")))
        };
        let Some(cross_origin) = cross_origin else { return insufficient("Origin") };
        if !headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD) {
            return insufficient("Access-Control-Request-Method");
        }
        let bucket = match bucket {
            Some(bucket) => self.bucket_for_browser(id, volume, bucket).await,
            None => Err(S3Code::NoSuchBucket.into()),
        };
        let reason = match bucket.as_ref().map(|bucket| &bucket.settings.cors) {
            Ok(Some(cors)) if cross_origin.matching_rule(cors).is_some() => return Ok(Response::ok()),
            Err(error) if error.code != S3Code::NoSuchBucket => return Err(error.clone()),
            // The sender has proved nothing, and must not learn which buckets a tenant has.
            _ if volume != S3_VOLUME => "the bucket does not exist, or none of its CORS rules allows this request",
            Ok(Some(_)) => {
                "this CORS request is not allowed: no rule of the bucket matches its origin, method and headers"
            }
            Ok(None) => "CORS is not enabled for this bucket",
            Err(_) => "bucket not found",
        };
        Err(S3Error::new(S3Code::AccessForbidden, format!("CORSResponse: {reason}")))
    }

    /// Adds `Vary` to every response of a bucket with CORS rules. Otherwise a cache could serve a response without CORS
    /// headers to a page of an allowed origin (RFC 9110 §12.5.5). Serving the request has already cached the bucket.
    pub(crate) fn add_vary_header(&self, (volume, bucket): (&str, &BucketName), out: &mut HeaderMap) {
        if self.shared.bucket_cache.peek(volume, bucket.as_str()).is_some_and(|bucket| bucket.settings.cors.is_some()) {
            out.insert(header::VARY, VARY.clone());
        }
    }

    /// Adds CORS headers to a response, including an error response. Without them, a browser hides the response from a
    /// page of another origin.
    pub(crate) async fn add_cors_headers(
        &self,
        id: &Arc<str>,
        cross_origin: &CrossOrigin,
        (volume, bucket): (&str, &BucketName),
        out: &mut HeaderMap,
    ) {
        match self.bucket_for_browser(id, volume, bucket).await {
            Ok(bucket) => {
                if let Some(cors) = &bucket.settings.cors {
                    cross_origin.add_response_headers(cors, out);
                }
            }
            // The request has already been served. The only effect is that the browser hides the response.
            Err(error) => tracing::debug!(request_id = %id, %error, "failed to load the bucket's CORS rules"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::op::test_support::{Fixture, call};

    const ROOT: &str = "CORSConfiguration";

    fn configuration(rules: &[&str]) -> String {
        let rules: String = rules.iter().map(|rule| format!("<CORSRule>{rule}</CORSRule>")).collect();
        format!("<{ROOT}>{rules}</{ROOT}>")
    }

    #[tokio::test]
    async fn rules_round_trip() {
        let fixture = Fixture::new().await;
        let rule = "<ID>a&amp;b</ID><AllowedOrigin>https://*.example</AllowedOrigin><AllowedOrigin>x</AllowedOrigin><AllowedMethod>GET</AllowedMethod>\
                    <AllowedHeader>x-amz-*</AllowedHeader><ExposeHeader>ETag</ExposeHeader><MaxAgeSeconds>0</MaxAgeSeconds>";
        let put = call("PUT", "/bucket?cors").body(configuration(&[rule]));
        fixture.send(put).await.ok();
        let response = fixture.send(call("GET", "/bucket?cors")).await.ok();
        assert!(String::from_utf8_lossy(&response.body).contains(rule));
        let other = call("PUT", "/bucket?cors").user("bob").body(configuration(&[rule]));
        fixture.send(other).await.assert_status(403, "AccessDenied");
        fixture.send(call("DELETE", "/bucket?cors")).await.assert_status(204, "");
        fixture.send(call("GET", "/bucket?cors")).await.assert_status(404, "NoSuchCORSConfiguration");
        fixture.send(call("DELETE", "/bucket?cors")).await.assert_status(204, "");
        fixture.send(call("DELETE", "/absent?cors")).await.assert_status(404, "NoSuchBucket");
    }

    #[tokio::test]
    async fn rejects_invalid_rules() {
        let fixture = Fixture::new().await;
        let good = "<AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod>";
        let with = |extra: &str| configuration(&[&format!("{good}{extra}")]);
        for (document, code) in [
            (configuration(&[]), "MalformedXML"),
            (configuration(&vec![good; RULES_MAX + 1]), "MalformedXML"),
            (configuration(&["<AllowedOrigin>*</AllowedOrigin>"]), "MalformedXML"),
            (configuration(&["<AllowedMethod>GET</AllowedMethod>"]), "MalformedXML"),
            (with("<Unknown/>"), "MalformedXML"),
            (with("<MaxAgeSeconds>-1</MaxAgeSeconds>"), "MalformedXML"),
            (with("<AllowedMethod>PATCH</AllowedMethod>"), "InvalidRequest"),
            (with("<AllowedMethod>get</AllowedMethod>"), "InvalidRequest"),
            (with("<AllowedOrigin>*a*</AllowedOrigin>"), "InvalidRequest"),
            (with("<AllowedHeader>x-*-*</AllowedHeader>"), "InvalidRequest"),
            (with("<ExposeHeader>x-*</ExposeHeader>"), "InvalidRequest"),
            (with("<ExposeHeader>a\nb: c</ExposeHeader>"), "InvalidRequest"),
            (with(&format!("<ID>{}</ID>", "x".repeat(ID_LENGTH_MAX + 1))), "InvalidRequest"),
        ] {
            fixture.send(call("PUT", "/bucket?cors").body(document)).await.assert_status(400, code);
        }
        fixture.send(call("GET", "/bucket?cors")).await.assert_status(404, "NoSuchCORSConfiguration");
    }

    #[test]
    fn first_matching_rule_applies() {
        let rule = |origins: &[&str], methods: &[&str], headers: &[&str]| {
            let owned = |list: &[&str]| list.iter().map(|text| (*text).to_owned()).collect();
            Rule { origins: owned(origins), methods: owned(methods), headers: owned(headers), ..Rule::default() }
        };
        let rules = vec![
            rule(&["*suffix", "start*end"], &["GET", "HEAD"], &[]),
            rule(&["prefix*"], &["GET"], &["Content-Type", "x-amz-*"]),
            rule(&["*.put"], &["PUT"], &["*"]),
            rule(&["*"], &["DELETE"], &[]),
        ];
        let cors = om::Cors { rules };
        for (origin, method, headers, expected) in [
            ("foo.suffix", "GET", "", Some(("foo.suffix", "GET, HEAD"))),
            ("foo.suffix", "PUT", "", None),
            ("foo.suffix.get", "GET", "", None),
            ("startend", "GET", "", Some(("startend", "GET, HEAD"))),
            ("start1end", "HEAD", "", Some(("start1end", "GET, HEAD"))),
            ("0start1end", "GET", "", None),
            ("starten", "GET", "", None),
            ("prefix.suffix", "GET", "", Some(("prefix.suffix", "GET, HEAD"))),
            ("prefix.suffix", "GET", "content-type", Some(("prefix.suffix", "GET"))),
            ("prefix", "GET", "X-Amz-Date , CONTENT-TYPE", Some(("prefix", "GET"))),
            ("prefix", "GET", "x-amz-date,range", None),
            ("a.put", "PUT", "anything", Some(("a.put", "PUT"))),
            ("a.put", "DELETE", "", Some(("*", "DELETE"))),
            ("a.put", "DELETE", "range", None),
            ("a", "get", "", None),
        ] {
            let mut request_headers = HeaderMap::new();
            request_headers.insert(header::ORIGIN, HeaderValue::from_str(origin).unwrap());
            if !headers.is_empty() {
                request_headers.insert(header::ACCESS_CONTROL_REQUEST_HEADERS, HeaderValue::from_str(headers).unwrap());
            }
            let cross_origin = CrossOrigin::from_request(&method.parse().unwrap(), &request_headers).unwrap();
            let mut out = HeaderMap::new();
            cross_origin.add_response_headers(&cors, &mut out);
            let text = |name| out.get(name).map(|value| value.to_str().unwrap());
            let actual = text(header::ACCESS_CONTROL_ALLOW_ORIGIN).zip(text(header::ACCESS_CONTROL_ALLOW_METHODS));
            assert_eq!(actual, expected, "{origin} {method} {headers}");
            assert_eq!(out.contains_key(header::VARY), expected.is_some());
            let credentials = expected.is_some_and(|(origin, _)| origin != "*");
            assert_eq!(out.contains_key(header::ACCESS_CONTROL_ALLOW_CREDENTIALS), credentials);
        }
        assert!(CrossOrigin::from_request(&http::Method::GET, &HeaderMap::new()).is_none());
    }
}
