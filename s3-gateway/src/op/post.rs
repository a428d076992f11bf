//! PostObject: uploads from HTML forms (S3 API, "POST Object"). The form's fields become the headers of a PutObject
//! request, which is then authorized and served like any other.

use bytes::Bytes;
use http::StatusCode;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use ozone_common::tag::OBJECT_TAGS_MAX;
use ozone_rpc::login_throttle::Client;

use super::backend::Backend;
use super::object::{Origin, text};
use super::{Admission, Request, tagging};
use crate::access::Extras;
use crate::auth::{AuthMethod, Claim, ClaimedKey};
use crate::body::{Body, BodyClaims, Form, boundary};
use crate::error::{S3Code, S3Error, S3Result};
use crate::gateway::ObjectService;
use crate::response::Response;
use crate::route::{Op, Target, check_headers, key_name, percent_encode};
use crate::xml::plain_document;

/// Form fields that become request headers, in addition to fields that start with `x-amz-`.
const HEADER_FIELDS: [&str; 7] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-md5",
    "content-type",
    "expires",
];

/// The response that a form requests for a successful upload.
struct SuccessAction {
    redirect: Option<String>,
    status: StatusCode,
}

impl SuccessAction {
    fn from_form(form: &Form) -> Self {
        let redirect = form.field("success_action_redirect").or_else(|| form.field("redirect"));
        let is_url = |url: &&str| url.starts_with("http://") || url.starts_with("https://");
        let status = match form.field("success_action_status") {
            Some("200") => StatusCode::OK,
            Some("201") => StatusCode::CREATED,
            _ => StatusCode::NO_CONTENT,
        };
        Self { redirect: redirect.filter(is_url).map(str::to_owned), status }
    }
}

/// Converts a form's fields to request headers, and adds the headers of the POST itself that describe the client.
fn headers_from_form(form: &Form, post: &HeaderMap) -> S3Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    for (name, value) in &form.fields {
        let header = match name.as_str() {
            "acl" => "x-amz-acl",
            // Skip the signature fields, which have already been verified.
            "x-amz-signature" | "x-amz-credential" | "x-amz-algorithm" | "x-amz-date" => continue,
            name if name.starts_with("x-amz-") || HEADER_FIELDS.contains(&name) => name,
            _ => continue,
        };
        let invalid = || S3Error::invalid_argument(name, value.as_bytes(), "the form field is not a valid header");
        let header = HeaderName::from_bytes(header.as_bytes()).map_err(|_| invalid())?;
        headers.insert(header, HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid())?);
    }
    if let Some(xml) = form.field("tagging") {
        let tags = tagging::parse_tagging(xml.as_bytes(), OBJECT_TAGS_MAX)?;
        let mut text = Vec::new();
        for (name, value) in &tags {
            text.push(b'&');
            percent_encode(name.as_bytes(), false, &mut text);
            text.push(b'=');
            percent_encode(value.as_bytes(), false, &mut text);
        }
        let text = HeaderValue::from_bytes(text.get(1..).unwrap_or_default());
        headers.insert("x-amz-tagging", text.map_err(|_| S3Code::InvalidTag)?);
    }
    for name in [header::HOST, header::REFERER, header::USER_AGENT] {
        for value in post.get_all(&name) {
            headers.append(&name, value.clone());
        }
    }
    check_headers(&headers)?;
    Ok(headers)
}

impl<B: Backend> ObjectService<B> {
    /// Creates an object from an HTML form upload.
    pub(super) async fn post_object(&self, request: Request, claim: &mut Claim) -> S3Result<Response> {
        if request.identity.auth_method() != AuthMethod::Anonymous {
            return Err(S3Error::new(
                S3Code::InvalidRequest,
                "a POST upload must authenticate through its form fields, not through headers or the URL",
            ));
        }
        let content_type = text(&request.headers, header::CONTENT_TYPE).unwrap_or_default();
        let boundary = boundary(content_type).ok_or_else(|| {
            S3Error::new(S3Code::PreconditionFailed, "a POST upload must be multipart/form-data with a boundary")
        })?;
        let boundary = boundary.to_owned();
        let Request { id, target, query, headers, body, peer, connection, .. } = request;
        let Target::Bucket(bucket) = target else { return Err(S3Code::MethodNotAllowed.into()) };
        let mut form = Form::read(body, &boundary).await?;
        let claimed = ClaimedKey::find(form.fields.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())));
        claim.access_key = claimed.id().to_owned();
        claim.volume = self.access.authenticator.claimed_volume(claimed).await;
        let missing = || S3Error::invalid_argument("key", b"", "the form has no `key` field");
        // The policy is checked against the expanded fields and the actual bucket.
        form.expand_filename()?;
        let key = form.field("key").filter(|key| !key.is_empty()).ok_or_else(missing)?;
        let key_bytes = Bytes::copy_from_slice(key.as_bytes());
        let name = key_name(key_bytes.clone())?;
        match form.field("bucket") {
            Some(form_bucket) if form_bucket != bucket.as_str() => {
                return Err(S3Error::new(S3Code::AccessDenied, "the form's `bucket` field does not match the URL"));
            }
            Some(_) => {}
            None => form.fields.push(("bucket".to_owned(), bucket.as_str().to_owned())),
        }
        let client = Client { address: Some(peer.client), connection: Some(&connection) };
        let authenticated =
            self.access.authenticator.authenticate_form(&form.fields, client, self.shared.env.clock.now_ms()).await?;
        // Other fields may claim another credential than the one that signed.
        let signer = &authenticated.identity;
        *claim = Claim {
            volume: Some(signer.account().volume.clone()),
            access_key: signer.access_key().to_owned(),
            user: Some(signer.user().clone()),
            origin_key: signer.signer().2.to_owned(),
        };
        let success = SuccessAction::from_form(&form);
        let headers = headers_from_form(&form, &headers)?;
        let mut claims = BodyClaims::unsigned(&headers, true)?;
        claims.length_range = authenticated.length_range;
        let body_timeout = self.shared.config.body_timeout.duration();
        let mut put = Request {
            identity: authenticated.identity,
            id,
            op: Op::PutObject,
            target: Target::Object(bucket.clone(), name),
            query,
            headers,
            body: Body::from_form(form.file, claims, body_timeout, self.shared.md5.clone()),
            peer,
            connection,
            extras: Extras::default(),
            admission: Admission::None,
        };
        self.access.admit_request(&put).await?;
        self.shared.require_tls_for_customer_keys(&put)?;
        self.shared.check_expected_owners(&put).await?;
        self.access.authorize(&mut put).await?;
        let location = self.object_url(&put)?;
        let put_response = self.put_object(put, Origin::Form).await?;
        let etag = text(&put_response.headers, header::ETAG).unwrap_or_default();
        let encoded = |bytes: &[u8]| {
            let mut out = Vec::new();
            percent_encode(bytes, false, &mut out);
            String::from_utf8_lossy(&out).into_owned()
        };
        if let Some(url) = success.redirect {
            let (url, fragment) = url.split_at(url.find('#').unwrap_or(url.len()));
            let separator = if url.contains('?') { '&' } else { '?' };
            let key = encoded(&key_bytes);
            let etag = encoded(etag.as_bytes());
            let location = format!("{url}{separator}bucket={bucket}&key={key}&etag={etag}{fragment}");
            return Response { status: StatusCode::SEE_OTHER, ..put_response }.text(header::LOCATION, &location);
        }
        let mut response = match success.status {
            StatusCode::CREATED => Response::xml(plain_document("PostResponse", |out| {
                out.text("Location", &location);
                out.text("Bucket", bucket.as_str());
                out.bytes("Key", &key_bytes);
                out.text("ETag", etag);
            })),
            _ => Response::ok(),
        };
        response.status = success.status;
        response.headers.extend(put_response.headers);
        response.text(header::LOCATION, &location)
    }
}
