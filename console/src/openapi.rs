//! The API's OpenAPI document: what the handlers declare, and what all operations have in common.

use serde_json::{Value, json};
use utoipa::OpenApi;

use crate::api;
use crate::error::ErrorBody;
use crate::router::API_ROOT;

#[derive(OpenApi)]
#[openapi(components(schemas(ErrorBody)))]
struct Shared;

/// The errors with which any operation can fail.
const ERRORS: [(&str, &str, &str); 9] = [
    ("400", "BadRequest", "A parameter or the body is invalid."),
    ("401", "Unauthenticated", "The credentials are missing, wrong, revoked or expired."),
    ("403", "Forbidden", "The caller lacks a permission, or the request lacks the session's CSRF token."),
    ("404", "NotFound", "Something that the request names does not exist."),
    ("408", "Timeout", "The body did not arrive in time."),
    ("409", "Conflict", "The request conflicts with the current state, or exceeds a quota."),
    ("413", "TooLarge", "The body is too large."),
    ("429", "TooManyRequests", "Too many logins have failed, or too many transfers are in progress."),
    ("503", "Unavailable", "The cluster is down or busy. A change may or may not have taken effect."),
];

/// Returns the document.
pub(crate) fn document() -> Value {
    let mut declared = api::routes().merge(api::public_routes()).into_openapi();
    declared.merge(Shared::openapi());
    let mut document = serde_json::to_value(declared).expect("an OpenAPI document is JSON");
    document["info"] = json!({
        "title": "O3 admin API",
        "version": ozone_rpc::version(),
        "description": "Every operation runs as the authenticated user, and is authorized and audited like the same \
                        operation of the command line. Sizes are in bytes, and 64-bit IDs are strings.",
        "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
    });
    document["servers"] = json!([{ "url": API_ROOT }]);
    document["security"] = json!([{ "accessKey": [] }]);
    document["components"]["securitySchemes"] = json!({
        "accessKey": {
            "type": "http",
            "scheme": "basic",
            "description": "An S3 access key and its secret. An STS session adds the header `x-amz-security-token`. \
                            Browsers use the cookie and the CSRF token of `POST /session` instead.",
        },
    });
    for (_, name, description) in ERRORS {
        let content = json!({ "application/json": { "schema": { "$ref": "#/components/schemas/ErrorBody" } } });
        document["components"]["responses"][name] = json!({ "description": description, "content": content });
    }
    // The HTTP server sends this one, which therefore has no body.
    document["components"]["responses"]["HeadTooLarge"] = json!({ "description": "The URL and headers are too long." });
    let paths = document["paths"].as_object_mut().into_iter().flat_map(|paths| paths.values_mut());
    for operation in paths.filter_map(Value::as_object_mut).flat_map(|path| path.values_mut()) {
        complete(operation);
    }
    document
}

/// Adds the common errors to an operation, and expands the marker `security(("admin" = []))`.
fn complete(operation: &mut Value) {
    if operation["security"] == json!([{ "admin": [] }]) {
        operation["security"] = json!([{ "accessKey": [] }]);
        operation["x-admin"] = true.into();
        let description = format!("{}\n\nFor admins only.", operation["description"].as_str().unwrap_or_default());
        operation["description"] = description.trim_start().into();
    }
    for (status, name) in ERRORS.map(|(status, name, _)| (status, name)).into_iter().chain([("431", "HeadTooLarge")]) {
        operation["responses"][status] = json!({ "$ref": format!("#/components/responses/{name}") });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_reference_resolves() {
        let document = document();
        let text = document.to_string();
        let targets: BTreeSet<_> =
            text.split("\"$ref\":\"#").skip(1).filter_map(|rest| rest.split('"').next()).collect();
        assert!(targets.contains("/components/schemas/Session"));
        assert_eq!(Vec::from_iter(targets.into_iter().filter(|target| document.pointer(target).is_none())), [""; 0]);
    }

    #[test]
    fn every_operation_has_a_summary_and_its_own_id() {
        let (document, mut ids) = (document(), BTreeSet::new());
        for (path, item) in document["paths"].as_object().unwrap() {
            for (method, operation) in item.as_object().unwrap() {
                assert!(operation["summary"].is_string(), "{method} {path}");
                assert!(ids.insert(operation["operationId"].as_str().unwrap()), "{method} {path}");
            }
        }
    }
}
