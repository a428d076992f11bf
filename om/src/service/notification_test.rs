//! Tests of bucket notifications, from the request to the webhook.

use std::ops::Bound;

use bytes::Bytes;
use ozone_common::ErrorCode;
use ozone_proto::om::v1::notification::Rule;
use ozone_proto::om::v1::om_request::Op;
use ozone_proto::om::v1::{self as om, OmRequest, SettingKind};
use ozone_proto::scm::v1::TaskState;
use ozone_rpc::session::{IncomingCall, Peer};
use prost::Message;

use super::service_test::{ServiceFixture, address, client, gateway, setup};
use crate::background::Step;
use crate::background::notify::settings::Webhook;
use crate::background::notify::test_support::Receiver;
use crate::background::notify::{Dispatcher, Worker};
use crate::log::Log;
use crate::tables::event;

fn rule(target: &str) -> Rule {
    let events = vec!["s3:ObjectCreated:*".into(), "s3:ObjectRemoved:Delete".into()];
    Rule { target: format!("arn:aws:sqs:us-east-1:1:{target}"), events, suffix: ".jpg".into(), ..Rule::default() }
}

fn document(rules: Vec<Rule>) -> Option<Bytes> {
    Some(om::Notification { rules }.encode_to_vec().into())
}

fn create_bucket(address: Option<om::BucketAddress>, rules: Vec<Rule>) -> Op {
    let settings = vec![om::Setting { kind: SettingKind::Notification as i32, document: document(rules) }];
    Op::CreateBucket(om::CreateBucket { address, create_volume: true, settings, ..Default::default() })
}

fn put(key: &'static str) -> Op {
    Op::CommitKey(om::CommitKey { bucket: address(), key: key.into(), ..Default::default() })
}

/// Dispatches all events and returns the targets that have some.
async fn dispatch(fixture: &ServiceFixture) -> Vec<String> {
    let mut dispatcher = Dispatcher::default();
    loop {
        if let (targets, Step::Idle) = dispatcher.step(&fixture.om.access).await.unwrap() {
            fixture.check_invariants();
            return targets;
        }
    }
}

fn queued(fixture: &ServiceFixture) -> usize {
    fixture.om.shared.log.store().scan_prefix(event::DELIVERIES, b"", Bound::Unbounded).unwrap().count()
}

#[tokio::test]
async fn validates_rules_when_a_bucket_is_created_or_configured() {
    let receiver = Receiver::bind().await;
    let fixture = setup(1000, |config| {
        let open = Webhook::from(receiver.url().as_str());
        let private = Webhook { volumes: Some(vec!["acme".into()]), ..open.clone() };
        config.webhooks = [("open".to_owned(), open), ("private".to_owned(), private)].into();
        config.kafka_topics = [("lake".to_owned(), "broker:9092/events".into())].into();
    });
    let cases = [
        ("s3v", vec![rule("open"), rule("lake")], true),
        ("s3v", vec![rule("open"); 100], true),
        ("acme", vec![rule("private")], true),
        ("acme", vec![rule("open")], false),
        ("acme", vec![rule("lake")], false),
        ("s3v", vec![rule("private")], false),
        ("s3v", vec![rule("other")], false),
        ("s3v", vec![rule("open"); 101], false),
        ("s3v", vec![Rule { target: "open".into(), ..rule("open") }], false),
        ("s3v", vec![Rule { events: vec!["s3:ObjectRestore:Post".into()], ..rule("open") }], false),
        ("s3v", vec![Rule { events: vec!["s3:*".into()], ..rule("open") }], false),
    ];
    for (index, (volume, rules, is_valid)) in cases.into_iter().enumerate() {
        let named = |name: &str| Some(om::BucketAddress { volume: volume.into(), bucket: format!("{name}{index}") });
        fixture.call(create_bucket(named("old"), Vec::new())).await.unwrap();
        let kind = SettingKind::Notification as i32;
        let configure = om::PutSetting { address: named("old"), kind, document: document(rules.clone()) };
        for request in [Op::PutSetting(configure), create_bucket(named("new"), rules)] {
            let code = fixture.call(request).await.err().map(|error| error.code);
            assert_eq!(code, (!is_valid).then_some(ErrorCode::InvalidArgument), "case {index}");
        }
    }
}

#[tokio::test]
async fn a_failing_target_is_retried_and_affects_no_other() {
    let (flaky, healthy) = (Receiver::bind().await, Receiver::bind().await);
    let fixture = setup(1000, |config| {
        config.webhooks.insert("flaky".into(), flaky.url().as_str().into());
        config.webhooks.insert("healthy".into(), healthy.url().as_str().into());
    });
    let delete = Op::DeleteKey(om::DeleteKey { bucket: address(), key: "a.jpg".into(), ..Default::default() });
    for request in [create_bucket(address(), vec![rule("flaky"), rule("healthy")]), put("a.jpg"), put("a.png"), delete]
    {
        fixture.call(request).await.unwrap();
    }
    assert_eq!(dispatch(&fixture).await, ["flaky", "healthy"]);
    let mut workers = ["flaky", "healthy"].map(|target| Worker::new(&fixture.om.shared, target));
    let (_, rejected) = tokio::join!(workers[0].step(&fixture.om.access), flaky.respond(500));
    assert_eq!(workers[0].step(&fixture.om.access).await.unwrap(), Step::After(1000));
    let tasks = fixture.om.shared.config.tasks.report();
    let states = Vec::from_iter(tasks.iter().map(|task| (&*task.subject, task.state())));
    assert_eq!(states, [("flaky", TaskState::Failing), ("healthy", TaskState::Idle)]);
    assert!(tasks[0].last_error.contains("responded with 500"), "{tasks:?}");
    for (worker, receiver) in workers.iter_mut().zip([&flaky, &healthy]).rev() {
        let receive = async { [receiver.respond(200).await.message, receiver.respond(200).await.message] };
        let (_, [created, removed]) = tokio::join!(worker.step(&fixture.om.access), receive);
        assert_eq!(created, rejected.message);
        assert_eq!([&created["EventName"], &removed["EventName"]], ["s3:ObjectCreated:Put", "s3:ObjectRemoved:Delete"]);
        assert_eq!(worker.step(&fixture.om.access).await.unwrap(), Step::Idle);
        fixture.clock.advance(1000);
    }
    assert_eq!(dispatch(&fixture).await, Vec::<String>::new());
}

#[tokio::test]
async fn keeps_the_events_of_a_removed_target_and_drops_those_of_an_excluded_volume() {
    let receiver = Receiver::bind().await;
    let fixture = setup(1000, |config| drop(config.webhooks.insert("hook".into(), receiver.url().as_str().into())));
    for request in [create_bucket(address(), vec![rule("hook")]), put("a.jpg")] {
        fixture.call(request).await.unwrap();
    }
    let webhook = fixture.om.shared.config.webhooks["hook"].clone();
    let fixture = fixture.rebuild(|shared| shared.config.webhooks.clear());
    assert_eq!(dispatch(&fixture).await, ["hook"]);
    Worker::new(&fixture.om.shared, "hook").step(&fixture.om.access).await.unwrap();
    assert_eq!(queued(&fixture), 1);
    // The receiver never responds, so the event disappears only if it is dropped.
    let webhook = Webhook { volumes: Some(vec!["acme".into()]), ..webhook };
    let fixture = fixture.rebuild(|shared| drop(shared.config.webhooks.insert("hook".into(), webhook)));
    Worker::new(&fixture.om.shared, "hook").step(&fixture.om.access).await.unwrap();
    assert_eq!(queued(&fixture), 0);
}

#[tokio::test]
async fn only_a_gateway_can_name_the_source_address() {
    let receiver = Receiver::bind().await;
    let fixture = setup(1000, |config| drop(config.webhooks.insert("hook".into(), receiver.url().as_str().into())));
    fixture.call(create_bucket(address(), vec![rule("hook")])).await.unwrap();
    let mut worker = Worker::new(&fixture.om.shared, "hook");
    for (peer, expected) in [(gateway(), ["192.0.2.1", "ID", "G"]), (client(1, "alice"), ["127.0.0.1", "ID", ""])] {
        let origin = ozone_proto::om::v1::CallOrigin {
            address: "::ffff:192.0.2.1".into(),
            gateway: "G".into(),
            ..Default::default()
        };
        let call = IncomingCall {
            peer: Peer { address: Some([127, 0, 0, 1].into()), ..peer }.into(),
            sequence: fixture.sequence(),
            lowest_unanswered: 0,
            deadline: tokio::time::Instant::now(),
            request_id: "ID".into(),
            user: "alice".into(),
            request: OmRequest { op: Some(put("a.jpg")), origin: Some(origin), ..OmRequest::default() }
                .encode_to_vec()
                .into(),
        };
        fixture.om.serve(call).await.unwrap();
        dispatch(&fixture).await;
        let message = tokio::join!(worker.step(&fixture.om.access), receiver.respond(200)).1.message;
        let (request, response) =
            (&message["Records"][0]["requestParameters"], &message["Records"][0]["responseElements"]);
        assert_eq!([&request["sourceIPAddress"], &response["x-amz-request-id"], &response["x-amz-id-2"]], expected);
    }
}
