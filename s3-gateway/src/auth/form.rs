//! Authenticates browser POST uploads. The requester is the user who signed the form's policy, with Signature Version 2
//! or 4 (S3 API Reference, "Browser-based uploads using POST").

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ozone_iam::FormPolicy;
use ozone_rpc::login_throttle::Client;
use ring::hmac;

use super::sigv4::{Credential, parse_credential};
use super::{AuthMethod, Authenticator, VerifiedIdentity};
use crate::error::{S3Code, S3Error, S3Result};
use crate::time::parse_amz_date;

/// Signature fields, which are valid only together with a `policy` field.
const SIGNATURE_FIELDS: [&str; 6] =
    ["signature", "awsaccesskeyid", "x-amz-signature", "x-amz-credential", "x-amz-algorithm", "x-amz-security-token"];

/// The result of authenticating a POST form.
pub(crate) struct AuthenticatedForm {
    pub identity: VerifiedIdentity,
    /// The minimum and maximum file size in bytes that the policy allows.
    pub length_range: Option<(u64, u64)>,
}

impl Authenticator {
    /// Verifies the signature of a form's policy, and checks that the fields satisfy the policy. A form without a
    /// policy is anonymous.
    ///
    /// # Errors
    /// The error code that S3 returns for the failed check.
    pub async fn authenticate_form(
        &self,
        fields: &[(String, String)],
        client: Client<'_>,
        now_ms: u64,
    ) -> S3Result<AuthenticatedForm> {
        let field = |name: &str| fields.iter().find(|(field, _)| field == name).map(|(_, value)| value.as_str());
        let required_field = |name: &'static str| {
            let missing = || S3Error::invalid_argument(name, b"", "a form with a policy must have this field");
            field(name).ok_or_else(missing)
        };
        let token = field("x-amz-security-token").map(str::as_bytes);
        let Some(policy) = field("policy") else {
            return match SIGNATURE_FIELDS.iter().find(|name| field(name).is_some()) {
                Some(name) => Err(S3Error::invalid_argument(name, b"", "a signed form must have a policy field")),
                None => Ok(AuthenticatedForm { identity: VerifiedIdentity::anonymous(), length_range: None }),
            };
        };
        let identity = match (field("x-amz-algorithm"), field("awsaccesskeyid")) {
            (Some(_), Some(_)) => return Err(super::multiple_mechanisms_error()),
            (Some("AWS4-HMAC-SHA256"), None) => {
                let credential = required_field("x-amz-credential")?;
                let date = required_field("x-amz-date")?;
                let signature = required_field("x-amz-signature")?;
                let invalid = |name, value: &str| {
                    S3Error::invalid_argument(name, value.as_bytes(), "the form field has an invalid value")
                };
                let Credential { access_key, day, region } =
                    parse_credential(credential, "s3").map_err(|_| invalid("x-amz-credential", credential))?;
                let date_ms = parse_amz_date(date.as_bytes()).filter(|_| date.starts_with(day));
                let date_ms = date_ms.ok_or_else(|| invalid("x-amz-date", date))?;
                if !self.rules.accepts_region(region) {
                    return Err(invalid("x-amz-credential", credential).detail("Region", self.rules.region.as_str()));
                }
                let signature = hex::decode(signature).map_err(|_| invalid("x-amz-signature", signature))?;
                let key_owner = self.resolve_access_key(access_key, token, now_ms).await?;
                let key = key_owner.secret().signing_key(day, region);
                self.throttled(client, access_key, &key_owner, || verify_policy_signature(&key, policy, &signature))
                    .await?;
                key_owner.check_presigned(Some(date_ms))?;
                VerifiedIdentity::new(key_owner, AuthMethod::FormV4, Some(date_ms))
            }
            (Some(other), None) => {
                return Err(S3Error::invalid_argument(
                    "x-amz-algorithm",
                    other.as_bytes(),
                    "only AWS4-HMAC-SHA256 is supported",
                ));
            }
            (None, _) => {
                let access_key = required_field("awsaccesskeyid")?;
                let signature = required_field("signature")?;
                let key_owner = self.resolve_access_key(access_key, token, now_ms).await?;
                let signature = STANDARD.decode(signature).map_err(|_| S3Code::SignatureDoesNotMatch)?;
                let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key_owner.secret().bytes());
                self.throttled(client, access_key, &key_owner, || verify_policy_signature(&key, policy, &signature))
                    .await?;
                key_owner.check_presigned(None)?;
                VerifiedIdentity::new(key_owner, AuthMethod::FormV2, None)
            }
        };
        let malformed = |reason: String| S3Error::new(S3Code::InvalidPolicyDocument, reason);
        // Some base64 encoders break their lines.
        let text = STANDARD
            .decode(policy.replace(['\r', '\n', ' ', '\t'], ""))
            .map_err(|error| malformed(format!("the policy is not valid base64: {error}")))?;
        let text = String::from_utf8(text).map_err(|_| malformed("the policy is not valid UTF-8".to_owned()))?;
        let policy = FormPolicy::parse(&text).map_err(|error| malformed(error.to_string()))?;
        policy
            .check(fields, now_ms)
            .map_err(|reason| S3Error::new(S3Code::AccessDenied, format!("invalid according to policy: {reason}")))?;
        Ok(AuthenticatedForm { identity, length_range: policy.length_range })
    }
}

fn verify_policy_signature(key: &hmac::Key, policy: &str, signature: &[u8]) -> S3Result<()> {
    hmac::verify(key, policy.as_bytes(), signature).map_err(|_| S3Code::SignatureDoesNotMatch.into())
}
