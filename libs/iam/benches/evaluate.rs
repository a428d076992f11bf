//! Measures the median time of one authorization decision. Run it with `cargo bench -p ozone-iam`.
//!
//! The largest case has twenty statements with one condition each, of which only the last applies.

#![allow(missing_docs, reason = "a benchmark has no public API")]

use std::borrow::Cow;
use std::hint::black_box;
use std::time::Instant;

use ozone_iam::{
    AccessRequest, Action, Bucket, ConditionKey, Ownership, Policy, PublicAccessBlock, RequestContext, Requester,
    Rules, authorize,
};

const ROUNDS: u32 = 10_000;
const RUNS: usize = 101;

struct FixedContext;

impl RequestContext for FixedContext {
    fn values(&self, key: &ConditionKey) -> Vec<Cow<'_, str>> {
        match key {
            ConditionKey::SourceIp => vec!["10.1.2.3".into()],
            _ => Vec::new(),
        }
    }
}

fn main() {
    for (name, count, condition) in [
        ("no policy", 0, ""),
        ("1 statement", 1, ""),
        ("20 statements", 20, ""),
        ("20 statements with a condition each", 20, r#", "Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}"#),
    ] {
        let statement = |number: usize| {
            let key = if number + 1 == count { "photos/*/small-?.jpg".to_owned() } else { format!("*/{number}/*.png") };
            format!(
                r#"{{"Effect": "Allow", "Principal": {{"AWS": ["alice", "bob"]}}, "Action": ["s3:Get*", "s3:PutObject"], "Resource": "arn:aws:s3:::bucket/{key}"{condition}}}"#
            )
        };
        let statements: Vec<String> = (0..count).map(statement).collect();
        let text = format!(r#"{{"Version": "2012-10-17", "Statement": [{}]}}"#, statements.join(","));
        let policy =
            (count > 0).then(|| Policy::parse_bucket_policy(&text, "bucket").expect("the policy should be valid"));
        let bucket = Bucket {
            owner: "carol",
            policy: policy.as_ref(),
            acl: None,
            public_access_block: PublicAccessBlock::default(),
            ownership: Ownership::BucketOwnerEnforced,
            is_cross_account: false,
        };
        let rules = Rules { bucket: Some(bucket), ..Rules::default() };
        let request = AccessRequest {
            requester: Requester::new("bob"),
            action: Action::GetObject,
            resource: b"bucket/photos/2026/january/small-7.jpg",
            context: &FixedContext,
        };
        assert_eq!(authorize(&request, &rules).is_allowed(), count > 0);
        let mut runs: Vec<f64> = (0..RUNS)
            .map(|_| {
                let started = Instant::now();
                for _ in 0..ROUNDS {
                    black_box(authorize(black_box(&request), black_box(&rules)));
                }
                started.elapsed().as_nanos() as f64 / f64::from(ROUNDS) / 1000.0
            })
            .collect();
        runs.sort_by(f64::total_cmp);
        println!("{name:36} {:6.3} µs", runs[RUNS / 2]);
    }
}
