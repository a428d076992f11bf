//! Validates the claims of an ID token (OpenID Connect Core 1.0 §3.1.3.7), and maps them to a user and groups.
//!
//! A name is the provider's prefix followed by the unchanged claim, so different claims never give the same name. No
//! group is ever dropped, because its policy may deny something. The claims are checked here, because libraries for
//! JSON Web Tokens read the system clock instead of the injected one.

use serde_json::{Map, Value};

use super::config::Oidc;
use crate::error::{S3Code, S3Error, S3Result};

/// The tolerated difference between the provider's clock and the gateway's, in seconds.
const CLOCK_SKEW_SECS: f64 = 60.0;
/// LIMIT: maximum length of a user name in bytes, without the prefix.
pub(super) const USER_MAX: usize = 200;
/// LIMIT: maximum size of the groups in a session token, in bytes. It fits the 200 groups that Entra ID sends at most.
pub(crate) const GROUPS_MAX: usize = 12 << 10;
/// The maximum number of bytes that a session token needs for a group, in addition to its name.
const GROUP_OVERHEAD: usize = 3;

pub(super) type Claims = Map<String, Value>;

/// A user that an identity provider has authenticated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct FederatedIdentity {
    pub user: String,
    pub groups: Vec<String>,
    /// The provider's ID for the user, from the `sub` claim.
    pub subject: String,
}

pub(super) fn invalid(reason: impl Into<String>) -> S3Error {
    S3Error::new(S3Code::InvalidIdentityToken, reason.into())
}

/// Returns the claim `name`. A dot is part of the name if such a claim exists, and otherwise selects a nested claim.
fn find<'a>(claims: &'a Claims, name: &str) -> Option<&'a Value> {
    let nested = |(dot, _): (usize, &str)| find(claims.get(&name[..dot])?.as_object()?, &name[dot + 1..]);
    claims.get(name).or_else(|| name.match_indices('.').find_map(nested))
}

/// Returns the elements of a claim that may be a list, a single value or absent.
fn elements(claim: Option<&Value>) -> &[Value] {
    match claim {
        None | Some(Value::Null) => &[],
        Some(Value::Array(values)) => values,
        Some(value) => std::slice::from_ref(value),
    }
}

/// Returns whether the token's audience includes `client_id`.
pub(super) fn has_audience(claims: &Claims, client_id: &str) -> bool {
    elements(claims.get("aud")).iter().any(|audience| audience == client_id)
}

/// Returns whether the token is an access token of Keycloak for `client_id`. Such a token names its client only in
/// `azp`, and by default has the audience `account` or none. A token for any other audience does not qualify.
pub(super) fn is_keycloak_access_token(claims: &Claims, client_id: &str) -> bool {
    claims.get("azp").is_some_and(|party| party == client_id)
        && (elements(claims.get("aud")).is_empty() || has_audience(claims, "account"))
}

/// Validates the claims of a token whose signature, issuer and audience are verified. Returns the user's identity, in
/// which every name starts with `prefix`.
pub(super) fn identify(claims: &Claims, config: &Oidc, prefix: &str, now_ms: u64) -> S3Result<FederatedIdentity> {
    let now = now_ms as f64 / 1000.0;
    let time = |name: &str| claims.get(name).and_then(Value::as_f64);
    let expires = time("exp").ok_or_else(|| invalid("the token has no valid `exp` claim"))?;
    if now >= expires + CLOCK_SKEW_SECS {
        return Err(S3Error::new(S3Code::ExpiredTokenException, "the token has expired"));
    }
    if time("nbf").is_some_and(|not_before| now + CLOCK_SKEW_SECS < not_before) {
        return Err(invalid("the token is not valid yet"));
    }
    for (name, required) in &config.required_claims {
        let is_required = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned) == *required;
        if !elements(find(claims, name)).iter().any(is_required) {
            return Err(invalid(format!("the claim `{name}` does not have the required value")));
        }
    }
    let user = find(claims, &config.user_claim).and_then(Value::as_str);
    let user = user.filter(|name| (1..=USER_MAX).contains(&name.len()) && !name.contains(char::is_control));
    let user = user.ok_or_else(|| {
        let claim = &config.user_claim;
        invalid(format!("the claim `{claim}` must be a string of 1 to {USER_MAX} bytes without control characters"))
    })?;
    if check_verified(claims, &config.user_claim, user)? && !config.trust_email {
        return Err(invalid(
            "the user name is an e-mail address, but the token has neither `email_verified` nor `xms_edov`; have the \
             provider send one, or set `trust_email`",
        ));
    }
    let subject = claims.get("sub").and_then(Value::as_str).unwrap_or(user).to_owned();
    let groups = groups(claims, &config.groups_claim, prefix)?;
    if prefix.is_empty() && groups.iter().map(String::as_str).chain([user]).any(ozone_iam::is_federated_name) {
        return Err(invalid("the token has a name with the prefix of another provider"));
    }
    Ok(FederatedIdentity { user: [prefix, user].concat(), groups, subject })
}

/// Refuses a user name that the provider marks as unverified, because anybody may have entered it (OpenID Connect Core
/// 1.0 §5.7). Some providers also copy the e-mail address to another claim, such as `preferred_username`.
///
/// Returns whether the name is an e-mail address that the token marks neither way.
fn check_verified(claims: &Claims, user_claim: &str, user: &str) -> S3Result<bool> {
    let email = claims.get("email").and_then(Value::as_str);
    let is_copy = user_claim != "sub" && email.is_some_and(|email| email.eq_ignore_ascii_case(user));
    let is_email = is_copy || user_claim.rsplit(['.', '/']).next() == Some("email");
    let own_flag = format!("{user_claim}_verified");
    // `xms_edov` is Entra ID's flag.
    let email_flags = ["email_verified", "xms_edov"].into_iter().filter(|_| is_email);
    // Amazon Cognito sends a string.
    let is_true = |value: &Value| value.as_bool() == Some(true) || value.as_str() == Some("true");
    let flags: Vec<_> =
        email_flags.chain([own_flag.as_str()]).filter_map(|flag| Some((flag, find(claims, flag)?))).collect();
    match flags.iter().find(|(_, value)| !is_true(value)) {
        Some((flag, _)) => Err(invalid(format!("the provider has not verified `{user_claim}`: `{flag}` is not true"))),
        None => Ok(is_email && flags.is_empty()),
    }
}

fn groups(claims: &Claims, name: &str, prefix: &str) -> S3Result<Vec<String>> {
    if name.is_empty() {
        return Ok(Vec::new());
    }
    let claim = find(claims, name);
    // Entra ID replaces a list that is too long with a reference (OpenID Connect Core 1.0 §5.6.2) or a flag.
    let is_omitted = claims.get("_claim_names").is_some_and(|names| names.get(name).is_some())
        || name == "groups" && claims.contains_key("hasgroups");
    if claim.is_none() && is_omitted {
        return Err(invalid(format!(
            "the provider omitted the claim `{name}`, usually because the user has too many groups; configure it to \
             send only the groups that are assigned to this application"
        )));
    }
    let groups: Option<Vec<String>> =
        elements(claim).iter().map(|group| Some([prefix, group.as_str()?].concat())).collect();
    let mut groups =
        groups.ok_or_else(|| invalid(format!("the claim `{name}` must be a string or a list of strings")))?;
    groups.sort_unstable();
    groups.dedup();
    let count = groups.len();
    let size = groups.iter().map(|group| group.len() + GROUP_OVERHEAD).sum::<usize>();
    if size > GROUPS_MAX {
        return Err(invalid(format!("the token's {count} groups need {size} bytes, but the maximum is {GROUPS_MAX}")));
    }
    Ok(groups)
}
