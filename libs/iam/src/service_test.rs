//! Tests of the restrictions on SSE-KMS keys and on roles.

use serde_json::{Value, json};

use crate::service::ServiceRequest;
use crate::{EmptyContext, Policy, Requester, ServiceAction};

const KEY: &str = "arn:aws:kms:us-east-1:111122223333:key/payroll";

fn deny(mut elements: Value) -> Policy {
    elements["Effect"] = "Deny".into();
    let is_bucket_policy = elements.get("Principal").is_some();
    let text = json!({"Version": "2012-10-17", "Statement": elements}).to_string();
    if is_bucket_policy { Policy::parse_bucket_policy(&text, "b") } else { Policy::parse_identity_policy(&text) }
        .unwrap()
}

/// Returns the first letters of the actions that `policy` denies to bob, for the key or role `name` in the bucket `b`.
fn denied(policy: &Policy, name: &str) -> String {
    let denies = |(action, _): &(ServiceAction, char)| {
        let request = ServiceRequest { action: *action, name, bucket: "b", context: &EmptyContext };
        policy.denies_service(Requester::new("bob"), &request)
    };
    ServiceAction::ALL.into_iter().zip("DGAWL".chars()).filter(denies).map(|(_, letter)| letter).collect()
}

#[test]
fn a_deny_covers_the_actions_and_resources_that_it_covers_in_aws() {
    let via = |operator: &str| json!({operator: {"kms:ViaService": "s3.eu-west-1.amazonaws.com"}});
    for (elements, expected) in [
        (json!({"Action": "kms:*", "Resource": "*"}), "DG"),
        (json!({"Action": "kms:*"}), "DG"),
        (json!({"Action": "KMS:decrypt", "Resource": KEY}), "D"),
        (json!({"Action": "kms:GenerateDataKey*", "Resource": "arn:aws:kms:*:*:alias/pay*"}), "G"),
        (json!({"Action": "kms:*", "Resource": "arn:minio:kms:::payroll"}), "DG"),
        (json!({"Action": "kms:*", "Resource": "arn:aws:kms:::key/other"}), ""),
        (json!({"Action": "kms:*", "NotResource": KEY}), ""),
        (json!({"Action": "kms:*", "NotResource": "arn:aws:kms:::key/other"}), "DG"),
        (json!({"Action": "kms:*", "Resource": "arn:aws:s3:::c/*"}), ""),
        (json!({"Action": ["s3:PutObject", "kms:*"], "Resource": ["arn:aws:s3:::b/*", "arn:aws:kms:::key/x"]}), ""),
        (json!({"Action": "kms:*", "Resource": "*", "Condition": via("StringEquals")}), "DG"),
        (json!({"Action": "kms:*", "Resource": "*", "Condition": via("StringNotEquals")}), ""),
        (json!({"Action": "kms:*", "Condition": {"StringNotLike": {"kms:ViaService": "*.eu-1.amazonaws.com"}}}), ""),
        (json!({"Action": "kms:*", "Condition": {"Bool": {"aws:ViaAWSService": "false"}}}), ""),
        (json!({"Action": "kms:*", "Condition": {"Bool": {"aws:ViaAWSService": "true"}}}), "DG"),
        (json!({"Action": "kms:*", "Condition": {"Null": {"aws:CalledVia": "true"}}}), ""),
        (json!({"Action": "*", "Resource": "*"}), "DGA"),
        (json!({"Action": "*", "Resource": KEY}), "DG"),
        (json!({"Action": "*", "Resource": "arn:aws:s3:::*"}), ""),
        (json!({"Action": "*", "NotResource": "arn:aws:s3:::b/*"}), "DGA"),
        (json!({"Action": "s3:*", "Resource": "*"}), ""),
        (json!({"NotAction": "s3:*", "Resource": "*"}), "DGA"),
        (json!({"NotAction": ["s3:*", "kms:Decrypt"], "Resource": "*"}), "GA"),
        (json!({"NotAction": "s3:GetObject", "Resource": "arn:aws:s3:::b/*"}), ""),
        (json!({"NotAction": "*", "Resource": "*"}), ""),
        (json!({"Action": "sts:*", "Resource": "*"}), "AWL"),
        (json!({"Action": "sts:AssumeRole", "Resource": "arn:aws:iam::1:role/team/payroll"}), "A"),
        (json!({"Action": "sts:AssumeRole", "NotResource": "arn:aws:iam::1:role/payroll"}), ""),
        (json!({"Principal": {"AWS": "bob"}, "Action": "kms:Decrypt", "Resource": "arn:aws:s3:::b/*"}), "D"),
        (json!({"Principal": {"AWS": "ann"}, "Action": "kms:Decrypt", "Resource": "*"}), ""),
        (json!({"Principal": "*", "NotAction": "s3:*", "Resource": "*"}), "DG"),
        (json!({"Principal": "*", "Action": "*", "NotResource": "arn:aws:s3:::b/open/*"}), ""),
    ] {
        let policy = deny(elements.clone()).validate_new().unwrap_or_else(|error| panic!("{elements}: {error}"));
        assert_eq!(denied(&policy, "payroll"), expected, "{elements}");
    }
}

#[test]
fn no_spelling_of_a_key_escapes() {
    let policy = deny(json!({"Action": "kms:Decrypt", "Resource": KEY}));
    for name in ["PAYROLL", "alias/payroll", "arn:aws:kms:eu-west-1:1:key/payroll"] {
        assert_eq!(denied(&policy, name), "D", "{name}");
    }
}

#[test]
fn a_deny_that_cannot_be_evaluated_is_refused_and_a_stored_one_applies() {
    let when = |condition: Value| json!({"Action": "kms:Decrypt", "Resource": "*", "Condition": condition});
    for (elements, cause, if_stored) in [
        (when(json!({"StringEquals": {"kms:CallerAccount": "1"}})), "kms:CallerAccount", "D"),
        (when(json!({"BinaryEquals": {"aws:username": "eA=="}})), "BinaryEquals", "D"),
        (json!({"Action": "kms:Decrypt", "Resource": "arn:aws:s3:::b/secret/*"}), "a whole bucket", ""),
        (json!({"Action": "kms:Decrypt", "Resource": "payroll"}), "arn:aws:kms:::key/NAME", ""),
        (json!({"Action": "sts:AssumeRole", "Resource": KEY}), "role/NAME", ""),
        (json!({"Principal": "*", "Action": "sts:AssumeRole", "Resource": "*"}), "an identity policy", ""),
    ] {
        let stored = deny(elements);
        assert_eq!(denied(&stored, "payroll"), if_stored, "{cause}");
        let refusal = stored.validate_new().unwrap_err().to_string();
        assert!(refusal.contains(cause), "{refusal}");
    }
}
