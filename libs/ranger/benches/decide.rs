//! Measures the memory and the times of an engine with 10,000 policies. Run it with `cargo bench -p ozone-ranger`.
//!
//! Each policy has three items with users, groups and a role. The requests go to random projects, so they miss the
//! processor's nearest caches. The user has five groups and two roles.

#![allow(missing_docs, reason = "a benchmark has no public API")]

use std::hint::black_box;
use std::time::Instant;

use ozone_ranger::{Access, Documents, Engine, Event, Kind, Request, Resource};
use serde_json::json;

const POLICIES: usize = 10_000;
const RUNS: usize = 21;

fn policy(kind: Kind, number: usize) -> String {
    let (team, project) = (number % 200, format!("project-{number}"));
    let resources = match kind {
        Kind::Hdfs => json!({"path": {"values": [format!("/data/team-{team}/{project}")], "isRecursive": true}}),
        Kind::Ozone => json!({
            "volume": {"values": ["data"]},
            "bucket": {"values": [format!("team-{team}")]},
            "key": {"values": [project, format!("{project}/*")]},
        }),
    };
    let accesses = json!([{"type": "read", "isAllowed": true}, {"type": "write", "isAllowed": true}]);
    let users = [format!("user-{}", number % 3000), format!("service-{team}")];
    let policy = json!({
        "id": number, "version": 1, "name": format!("Access to {project} of team {team}"),
        "service": "bench", "serviceType": kind.name(), "isEnabled": true, "isAuditEnabled": true,
        "description": "Generated for the project's members", "guid": "0d047247-bafe-4cf8-8e9b-d5d377284b2d",
        "resources": resources,
        "policyItems": [
            {"accesses": accesses, "users": users, "groups": [format!("team-{team}"), "admins"]},
            {"accesses": accesses, "roles": [format!("role-{team}")]},
        ],
        "denyPolicyItems": [{"accesses": accesses, "groups": ["contractors"]}],
    });
    policy.to_string()
}

fn resident_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next()?.parse().ok()).unwrap_or(0)
}

fn measure<T>(name: &str, requests: &[Request<'_>], call: impl Fn(&Request<'_>) -> T) {
    // Few batches this short are interrupted, so the median holds on a busy machine too.
    let batches = (0..RUNS).flat_map(|_| requests.chunks(50));
    let mut times = Vec::from_iter(batches.map(|batch| {
        let start = Instant::now();
        batch.iter().for_each(|request| drop(black_box(call(black_box(request)))));
        start.elapsed() / batch.len() as u32
    }));
    times.sort();
    println!("  {name}: median {:?}, best {:?}", times[times.len() / 2], times[0]);
}

fn main() {
    let role = |team| json!({"name": format!("role-{team}"), "groups": [{"name": format!("team-{team}")}]});
    let roles = json!({"rangerRoles": Vec::from_iter((0..200).map(role))}).to_string();
    let groups = ["team-1", "team-2", "staff", "berlin", "vpn"].map(String::from);
    // Nothing is freed until the end, so that the second engine cannot reuse the memory of the first.
    let services = [Kind::Hdfs, Kind::Ozone].map(|kind| {
        let mut policies = String::from(r#"{"policies":["#);
        policies
            .extend((0..POLICIES).map(|number| policy(kind, number) + if number + 1 < POLICIES { "," } else { "]}" }));
        (kind, policies)
    });
    let engines = services.each_ref().map(|(kind, policies)| {
        let (before_kib, start) = (resident_kib(), Instant::now());
        let documents = Documents { policies: policies.as_bytes(), roles: Some(roles.as_bytes()), tags: None };
        let engine = Engine::parse(documents).expect("the documents are valid");
        let (time, kib) = (start.elapsed(), resident_kib() - before_kib);
        println!("{}: {} KiB of JSON take {time:?} and {kib} KiB", kind.name(), policies.len() / 1024);
        engine
    });
    for engine in &engines {
        let is_hdfs = engine.kind() == Kind::Hdfs;
        let names = Vec::from_iter((0..POLICIES).map(|index| index * 7919 % POLICIES).map(|number| {
            let (bucket, key) = (format!("team-{}", number % 200), format!("project-{number}/2026/part-00000.parquet"));
            (format!("/data/{bucket}/{key}"), bucket, key)
        }));
        let request = |resource| Request {
            user: "user-1",
            groups: &groups,
            unconfirmed_groups: &[],
            owner: "hive",
            resource,
            access: Access::Read,
            time_ms: 0,
            address: None,
        };
        let requests = Vec::from_iter(names.iter().map(|(path, bucket, key)| {
            request(if is_hdfs {
                Resource::File(path.as_bytes())
            } else {
                Resource::Key("data", bucket, key.as_bytes())
            })
        }));
        let top = request(if is_hdfs { Resource::Path(b"/") } else { Resource::Volume("data") });
        let event = Event { is_allowed: true, operation: "open", id: &"1", host: "om" };
        println!("{}:", engine.kind().name());
        measure("decide", &requests, |request| engine.decide(request));
        measure("decide, one resource again and again", &[requests[1]; 1000], |request| engine.decide(request));
        measure("decide and audit_line", &requests, |it| engine.audit_line(it, engine.decide(it), &event));
        measure("outcome_below in a project", &requests, |request| engine.outcome_below(request));
        measure("outcome_below above all policies", &[top], |request| engine.outcome_below(request));
    }
}
