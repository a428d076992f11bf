//! Produces records to the Apache Kafka topics in `om.kafka_topics`.
//!
//! The producer fetches a topic's partitions once, and again after a failure. Records with the same key go to the same
//! partition, which keeps them in order.
//!
//! LIMIT: TLS and SASL are not supported.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use ozone_common::checksum::crc32c;
use ozone_common::{Error, ErrorCode};
use parking_lot::Mutex;
use rskafka::BackoffConfig;
use rskafka::chrono::DateTime;
use rskafka::client::ClientBuilder;
use rskafka::client::partition::{Compression, PartitionClient, UnknownTopicHandling};

/// A Kafka record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Record {
    /// The partitioning key. Records with the same key stay in order.
    pub key: Bytes,
    /// The payload.
    pub value: Bytes,
    /// The timestamp, in milliseconds since the Unix epoch.
    pub time_ms: u64,
}

/// Parses the address of a topic into its brokers and its name.
///
/// # Errors
/// `InvalidArgument` if the address does not have the form `host:port[,host:port…]/topic`.
pub fn parse(address: &str) -> Result<(Vec<String>, &str), Error> {
    let invalid =
        || Error::invalid(format!("invalid Kafka address `{address}`: expected host:port[,host:port...]/topic"));
    let (brokers, topic) = address.split_once('/').ok_or_else(invalid)?;
    let is_broker = |broker: &str| {
        let parts = broker.rsplit_once(':');
        parts.is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
    };
    // These are Kafka's rules for topic names (org.apache.kafka.common.internals.Topic).
    let is_name_char = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let is_topic = (1..=249).contains(&topic.len()) && topic.bytes().all(is_name_char) && topic != "." && topic != "..";
    if !is_topic || !brokers.split(',').all(is_broker) {
        return Err(invalid());
    }
    Ok((brokers.split(',').map(str::to_owned).collect(), topic))
}

/// A Kafka producer, which caches the partition clients of each topic by the topic's address.
#[derive(Default)]
pub struct Producer(Mutex<BTreeMap<String, Arc<Vec<PartitionClient>>>>);

fn produce_error(address: &str, cause: impl Display) -> Error {
    Error::new(ErrorCode::Unavailable, format!("failed to produce to Kafka topic {address}: {cause}"))
}

impl Producer {
    /// Writes each record to a topic at least once, and returns when all in-sync replicas have the records.
    ///
    /// # Errors
    /// `Unavailable` if the brokers do not acknowledge all records within `timeout`.
    pub async fn produce(&self, address: &str, records: Vec<Record>, timeout: Duration) -> Result<(), Error> {
        let send = async {
            let cached = self.0.lock().get(address).cloned();
            let partitions = match cached {
                Some(cached) => cached,
                None => self.connect(address, timeout).await?,
            };
            let mut batches = vec![Vec::new(); partitions.len()];
            for Record { key, value, time_ms } in records {
                let batch = &mut batches[crc32c(&key) as usize % partitions.len()];
                batch.push(rskafka::record::Record {
                    key: Some(key.into()),
                    value: Some(value.into()),
                    headers: BTreeMap::new(),
                    timestamp: DateTime::from_timestamp_millis(time_ms as i64).unwrap_or_default(),
                });
            }
            let requests = partitions
                .iter()
                .zip(batches)
                .map(|(partition, batch)| partition.produce(batch, Compression::NoCompression));
            try_join_all(requests).await.map_err(|error| produce_error(address, error))?;
            Ok(())
        };
        let outcome = tokio::time::timeout(timeout, send).await;
        let outcome =
            outcome.unwrap_or_else(|_| Err(produce_error(address, format_args!("timeout after {timeout:?}"))));
        if outcome.is_err() {
            self.0.lock().remove(address);
        }
        outcome
    }

    async fn connect(&self, address: &str, timeout: Duration) -> Result<Arc<Vec<PartitionClient>>, Error> {
        let (brokers, name) = parse(address)?;
        let retries = BackoffConfig { deadline: Some(timeout), ..BackoffConfig::default() };
        let client = ClientBuilder::new(brokers).client_id("ozone").backoff_config(retries).build().await;
        let client = client.map_err(|error| produce_error(address, error))?;
        let topics = client.list_topics().await.map_err(|error| produce_error(address, error))?;
        let topic = topics.into_iter().find(|topic| topic.name == name).filter(|topic| !topic.partitions.is_empty());
        let topic = topic.ok_or_else(|| produce_error(address, "topic not found"))?;
        let clients =
            topic.partitions.iter().map(|index| client.partition_client(name, *index, UnknownTopicHandling::Error));
        let partitions = Arc::new(try_join_all(clients).await.map_err(|error| produce_error(address, error))?);
        self.0.lock().insert(address.to_owned(), partitions.clone());
        Ok(partitions)
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);
    const PARTITIONS: i32 = 3;

    /// Returns the response of a fake broker that is the only host of the topic `events`. The broker supports
    /// ApiVersions v0, Metadata v1 and Produce v3 (kafka.apache.org/protocol).
    fn broker_response(api: i16, body: &[u8], address: SocketAddr, rejects: bool) -> Vec<u8> {
        let text = |text: &str| [&(text.len() as i16).to_be_bytes()[..], text.as_bytes()].concat();
        let number = |number: i32| number.to_be_bytes().to_vec();
        match api {
            18 => {
                let apis = [(0, 3), (3, 1), (18, 0)].map(|(api, version): (i16, i16)| {
                    [api.to_be_bytes(), version.to_be_bytes(), version.to_be_bytes()].concat()
                });
                [vec![0, 0], number(3), apis.concat()].concat()
            }
            3 => {
                let partition = |index| {
                    let one = [number(1), number(7)].concat();
                    [vec![0, 0], number(index), number(7), one.clone(), one].concat()
                };
                let broker = [number(7), text("127.0.0.1"), number(address.port().into()), vec![0xff, 0xff]].concat();
                let topic = [vec![0, 0], text("events"), vec![0], number(PARTITIONS)].concat();
                let partitions = (0..PARTITIONS).flat_map(partition).collect();
                [number(1), broker, number(7), number(1), topic, partitions].concat()
            }
            _ => {
                // Skip the null transactional ID, acks, timeout, topic count, topic name and partition count.
                let partition = body[2 + 2 + 4 + 4 + 8 + 4..][..4].to_vec();
                let code = if rejects { vec![0, 3] } else { vec![0, 0] };
                let outcome = [partition, code, vec![0; 8], vec![0xff; 8]].concat();
                [number(1), text("events"), number(1), outcome, number(0)].concat()
            }
        }
    }

    /// Serves one connection, and returns the bodies of its Produce requests.
    async fn serve(mut stream: TcpStream, address: SocketAddr, rejects: bool) -> Vec<Vec<u8>> {
        let mut produced = Vec::new();
        while let Ok(length) = stream.read_u32().await {
            let mut request = vec![0; length as usize];
            stream.read_exact(&mut request).await.unwrap();
            let (api, version) = (i16::from_be_bytes([request[0], request[1]]), request[3]);
            let client = usize::from(u16::from_be_bytes([request[8], request[9]]));
            let body = &request[10 + client..];
            // Reject newer versions of ApiVersions, so that the client falls back to version 0.
            let response = match (api, version) {
                (18, 1..) => vec![0, 35, 0, 0, 0, 0],
                _ => broker_response(api, body, address, rejects),
            };
            if api == 0 {
                produced.push(body.to_vec());
            }
            let response = [&request[4..8], &response].concat();
            stream.write_u32(response.len() as u32).await.unwrap();
            stream.write_all(&response).await.unwrap();
        }
        produced
    }

    #[test]
    fn parses_brokers_and_topic() {
        assert_eq!(parse("a:1,[::1]:2/t.x").unwrap(), (vec!["a:1".to_owned(), "[::1]:2".to_owned()], "t.x"));
        for bad in ["", "a:1", "a:1/", "a/t", "a:1,/t", ":1/t", "a:x/t", "a:1/t/u", "a:1/..", "http://a:1/t"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }

    #[tokio::test]
    async fn produces_records_with_same_key_to_one_partition() {
        for rejects in [false, true] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let broker = tokio::spawn(async move {
                let mut connections = tokio::task::JoinSet::new();
                // Accept connections until none has arrived for a second.
                while let Ok(Ok((stream, _))) = tokio::time::timeout(Duration::from_secs(1), listener.accept()).await {
                    connections.spawn(serve(stream, address, rejects));
                }
                connections.join_all().await.concat()
            });
            let producer = Producer::default();
            let record = |n: u8| Record { key: vec![n % 10].into(), value: vec![b'a' + n; 20].into(), time_ms: 5 };
            let result = producer.produce(&format!("{address}/events"), (0..20).map(record).collect(), TIMEOUT).await;
            assert_eq!(result.is_err(), rejects, "{result:?}");
            let other = producer.produce(&format!("{address}/others"), vec![record(1)], TIMEOUT).await;
            assert!(other.unwrap_err().message.contains("topic not found"));
            drop(producer);
            let produced = broker.await.unwrap();
            let contains = |batch: &Vec<u8>, n: u8| batch.windows(20).any(|bytes| bytes == [b'a' + n; 20]);
            for n in 0..10 {
                let has_key = |batch: &&Vec<u8>| contains(batch, n) || contains(batch, n + 10);
                assert!(produced.iter().filter(has_key).all(|batch| contains(batch, n) && contains(batch, n + 10)));
                assert!(produced.iter().any(|batch| contains(batch, n)));
            }
        }
        let unreachable =
            Producer::default().produce("127.0.0.1:1/events", Vec::new(), Duration::from_millis(300)).await;
        assert_eq!(unreachable.unwrap_err().code, ErrorCode::Unavailable);
    }
}
