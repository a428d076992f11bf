//! The statement of a bucket policy that lets an import's user make replica writes. It belongs to the target alone, so
//! it is neither copied nor compared.

use base64::prelude::{BASE64_STANDARD, Engine};
use ozone_s3::replica::GRANT_SID;
use serde_json::{Value, json};

use crate::error::{Error, Result};

/// Decodes the value of [`ozone_s3::replica::MISSING_GRANT`].
pub(crate) fn decode(header: &str) -> Result<Value> {
    serde_json::from_slice(&BASE64_STANDARD.decode(header).map_err(Error::invalid)?).map_err(Error::invalid)
}

fn parse(policy: &str) -> Result<(Value, Vec<Value>)> {
    let mut policy: Value = match policy.trim() {
        "" => json!({ "Version": "2012-10-17" }),
        text => Value::Object(serde_json::from_str(text).map_err(Error::invalid)?),
    };
    let statements = match policy["Statement"].take() {
        Value::Null => Vec::new(),
        Value::Array(statements) => statements,
        statement => vec![statement],
    };
    Ok((policy, statements))
}

/// Returns `policy`, which may be empty, with `grants` as further statements.
pub(crate) fn add(policy: &str, grants: Vec<Value>) -> Result<String> {
    if grants.is_empty() {
        return Ok(policy.to_owned());
    }
    let (mut policy, statements) = parse(policy)?;
    policy["Statement"] = [statements, grants].concat().into();
    Ok(policy.to_string())
}

/// Returns the rest of a policy, which is empty if it has no other statement, and its grants.
pub(crate) fn split(text: &str) -> Result<(String, Vec<Value>)> {
    if !text.contains(GRANT_SID) {
        return Ok((text.to_owned(), Vec::new()));
    }
    let (mut policy, statements) = parse(text)?;
    let is_grant = |statement: &Value| statement["Sid"] == GRANT_SID && statement["Effect"] == "Allow";
    let (grants, others): (Vec<_>, Vec<_>) = statements.into_iter().partition(is_grant);
    if others.is_empty() {
        return Ok((String::new(), grants));
    }
    policy["Statement"] = others.into();
    Ok((policy.to_string(), grants))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_can_be_taken_out_of_a_policy_again() {
        let grant = json!({ "Sid": GRANT_SID, "Effect": "Allow" });
        let deny = json!({ "Statement": [{ "Sid": GRANT_SID, "Effect": "Deny" }] }).to_string();
        for policy in ["", &deny] {
            let merged = add(policy, vec![grant.clone()]).unwrap();
            assert_eq!(split(&merged).unwrap(), (policy.to_owned(), vec![grant.clone()]));
        }
        assert!(add("[]", vec![grant]).is_err());
    }
}
