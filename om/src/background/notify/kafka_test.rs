//! Tests of the Kafka producer against a fake broker (kafka.apache.org/protocol).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ozone_common::env::Env;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::backlog::{Backlog, Outcome};
use super::kafka::{Producer, murmur2, parse, partition_of};
use super::settings::{KafkaTopic, Mechanism};
use super::test_support::{Queues, TARGET};
use crate::core::NamespaceView;

const PARTITIONS: usize = 3;
const PRODUCE: i16 = 0;
const METADATA: i16 = 3;
const SASL_HANDSHAKE: i16 = 17;
const API_VERSIONS: i16 = 18;
const SASL_AUTHENTICATE: i16 = 36;
const MESSAGE_TOO_LARGE: u8 = 10;
const NOT_ENOUGH_REPLICAS: u8 = 19;

/// The state of a broker that is the only host of the topic `events`.
#[derive(Default)]
struct Broker {
    leaderless: Option<usize>,
    rejecting: Option<usize>,
    /// The partition and the body of each accepted Produce request.
    produced: Vec<(usize, Vec<u8>)>,
}

impl Broker {
    fn respond(&mut self, api: i16, body: &[u8], address: SocketAddr) -> Vec<u8> {
        let text = |text: &str| [&(text.len() as i16).to_be_bytes()[..], text.as_bytes()].concat();
        let number = |number: i32| number.to_be_bytes().to_vec();
        match api {
            API_VERSIONS => {
                let apis =
                    [(PRODUCE, 3), (METADATA, 1), (SASL_HANDSHAKE, 1), (API_VERSIONS, 0), (SASL_AUTHENTICATE, 0)];
                let apis = apis.map(|(api, version)| [api, version, version].map(i16::to_be_bytes).concat());
                [vec![0, 0], number(apis.len() as i32), apis.concat()].concat()
            }
            SASL_HANDSHAKE => [vec![0, 0], number(1), text("PLAIN")].concat(),
            SASL_AUTHENTICATE => {
                let code = if body.ends_with(b"\0o3\0right") { 0 } else { 58 };
                [vec![0, code, 0xff, 0xff], number(0)].concat()
            }
            METADATA => {
                let partition = |index: usize| {
                    let (one, leader) =
                        ([number(1), number(7)].concat(), if self.leaderless == Some(index) { -1 } else { 7 });
                    [vec![0, 0], number(index as i32), number(leader), one.clone(), one].concat()
                };
                let broker = [number(7), text("127.0.0.1"), number(address.port().into()), vec![0xff, 0xff]].concat();
                let topic = [vec![0, 0], text("events"), vec![0], number(PARTITIONS as i32)].concat();
                let partitions = (0..PARTITIONS).flat_map(partition).collect();
                [number(1), broker, number(7), number(1), topic, partitions].concat()
            }
            _ => {
                // Skip the null transactional ID, acks, timeout, topic count, topic name and partition count.
                let partition = body[2 + 2 + 4 + 4 + 8 + 4..][..4].to_vec();
                let index = usize::from(partition[3]);
                let code = match body.windows(5).any(|bytes| bytes == b"large") {
                    true => MESSAGE_TOO_LARGE,
                    false if self.rejecting == Some(index) => NOT_ENOUGH_REPLICAS,
                    false => 0,
                };
                self.produced.extend((code == 0).then(|| (index, body.to_vec())));
                let outcome = [partition, vec![0, code], vec![0; 8], vec![0xff; 8]].concat();
                [number(1), text("events"), number(1), outcome, number(0)].concat()
            }
        }
    }
}

async fn serve(mut stream: TcpStream, broker: Arc<Mutex<Broker>>) -> std::io::Result<()> {
    loop {
        let mut request = vec![0; stream.read_u32().await? as usize];
        stream.read_exact(&mut request).await?;
        let (api, version) = (i16::from_be_bytes([request[0], request[1]]), request[3]);
        let client = usize::from(u16::from_be_bytes([request[8], request[9]]));
        // Reject newer versions of ApiVersions, so that the client falls back to version 0.
        let response = match (api, version) {
            (API_VERSIONS, 1..) => vec![0, 35, 0, 0, 0, 0],
            _ => broker.lock().respond(api, &request[10 + client..], stream.local_addr()?),
        };
        let length = (4 + response.len() as u32).to_be_bytes();
        stream.write_all(&[&length[..], &request[4..8], &response[..]].concat()).await?;
    }
}

/// Starts a broker that runs until the test's runtime stops.
async fn start(broker: Broker) -> (SocketAddr, Arc<Mutex<Broker>>) {
    let (listener, broker) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::new(Mutex::new(broker)));
    let started = (listener.local_addr().unwrap(), broker.clone());
    tokio::spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            connections.spawn(serve(stream, broker.clone()));
        }
    });
    started
}

#[test]
fn parses_brokers_and_topic() {
    assert_eq!(parse("a:1, [::1]:2/t.x").unwrap(), (vec!["a:1", "[::1]:2"], "t.x"));
    for bad in ["", "a:1", "a:1/", "a/t", "a:1,/t", ":1/t", "a:x/t", "a:1/t/u", "a:1/..", "http://a:1/t"] {
        assert!(parse(bad).is_err(), "{bad}");
    }
}

/// The expected values are those of `Utils.murmur2` in Kafka's Java client.
#[test]
fn hashes_keys_like_the_java_client() {
    for (key, expected) in [
        ("", 275646681),
        ("a", -1563381124),
        ("ab", 316155434),
        ("abc", 479470107),
        ("abcd", -1323649548),
        ("photos/cat.jpg", -1051812139),
        ("acme:photos/é", -1203253273),
    ] {
        assert_eq!(murmur2(key.as_bytes()) as i32, expected, "{key}");
        assert_eq!(partition_of(key.as_bytes(), 7), (expected & i32::MAX) as usize % 7, "{key}");
    }
}

#[tokio::test]
async fn a_leaderless_or_rejecting_partition_fails_alone_and_recovers() {
    let (address, broker) = start(Broker { leaderless: Some(0), rejecting: Some(1), ..Broker::default() }).await;
    // This bootstrap broker accepts connections but never responds.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let topic = format!("{},{address}/events", silent.local_addr().unwrap());
    let (mut producer, mut queues, env) = (Producer::new(topic.as_str().into()), Queues::new(), Env::system());
    (10..26).for_each(|number| queues.add(1, &format!("k{number}")));
    let batches = queues.batches(producer.partition_count());
    assert_eq!(producer.send(&batches, &env).await.unwrap(), Outcome::Postponed.for_all(&batches));
    assert_eq!(producer.partition_count(), PARTITIONS);

    let batches = queues.batches(PARTITIONS);
    let outcomes = producer.send(&batches, &env).await.unwrap().concat();
    for (event, outcome) in batches[0].events.iter().zip(&outcomes) {
        assert_eq!(outcome.error().is_some(), event.partition != 2, "{outcome:?}");
    }
    assert!(outcomes.contains(&Outcome::Delivered));

    *broker.lock() = Broker::default();
    assert_eq!(producer.send(&batches, &env).await.unwrap(), Outcome::Delivered.for_all(&batches));
    let produced = std::mem::take(&mut broker.lock().produced);
    assert!(produced.len() > PARTITIONS, "large batches are split");
    for key in (10..26).map(|number| format!("bucket1/k{number}").into_bytes()) {
        let containing = produced.iter().filter(|(_, body)| body.windows(key.len()).any(|bytes| bytes == key));
        assert_eq!(containing.map(|(index, _)| *index).collect::<Vec<_>>(), [partition_of(&key, PARTITIONS)]);
    }
}

#[tokio::test]
async fn a_record_that_the_broker_refuses_is_the_only_one_left() {
    let (address, _) = start(Broker::default()).await;
    let (mut producer, env) = (Producer::new(format!("{address}/events").as_str().into()), Env::system());
    let (mut backlog, mut queues) = (Backlog::default(), Queues::new());
    queues.add(1, "large");
    (0..30).for_each(|number| queues.add(1, &format!("k{number}")));
    for now in (0..12).map(Duration::from_secs) {
        let batches = backlog
            .next_round(&NamespaceView::uncached(&queues.store), TARGET, producer.partition_count(), now)
            .unwrap()
            .batches;
        for (batch, outcomes) in batches.iter().zip(producer.send(&batches, &env).await.unwrap()) {
            queues.remove(backlog.settle(batch, &outcomes, now, 0).delivered);
        }
    }
    let left = queues.batches(1).remove(0).events;
    assert_eq!(Vec::from_iter(left.iter().map(|event| &event.row.event.key[..])), [b"large"]);
}

#[tokio::test]
async fn errors_name_a_wrong_password_or_a_missing_topic() {
    let (address, _) = start(Broker::default()).await;
    for (topic, password, expected) in [
        ("events", "right", None),
        ("events", "hunter2", Some("SaslAuthenticationFailed")),
        ("other", "right", Some("not exist")),
    ] {
        let (sasl, user, password) = (Some(Mechanism::Plain), Some("o3".to_owned()), Some(password.into()));
        let topic = KafkaTopic { sasl, user, password, ..format!("{address}/{topic}").as_str().into() };
        let error = Producer::new(topic).send(&[], &Env::system()).await.err().map(|error| error.to_string());
        assert_eq!(error.is_some(), expected.is_some(), "{error:?}");
        let error = error.unwrap_or_default();
        assert!(error.contains(expected.unwrap_or_default()) && !error.contains("hunter2"), "{error}");
    }
}
