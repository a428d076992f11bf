//! Produces events to an Apache Kafka topic in `om.kafka_topics`, one record per event.
//!
//! A record's key selects its partition as in Kafka's Java client, which keeps the events of a key in order. Each
//! partition has its own connection and succeeds or fails on its own.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use futures::future::{join_all, select_ok};
use ozone_common::env::Env;
use ozone_common::{Error, ErrorCode};
use rskafka::BackoffConfig;
use rskafka::chrono::DateTime;
use rskafka::client::error::ProtocolError;
use rskafka::client::partition::{Compression, PartitionClient, UnknownTopicHandling};
use rskafka::client::{self, Client, ClientBuilder, SaslConfig};
use rskafka::record::Record;
use tokio::time::Instant;

use super::backlog::{Batch, Outcome, QueuedEvent};
use super::credentials::Credentials;
use super::message;
use super::settings::{KafkaTopic, Mechanism};
use crate::tables::event::QueueRow;

/// Interval at which the topic's metadata and the credential files are read again. They are also read after a failure.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The client's own retries, which only replace a broken connection. Longer retries would delay the other partitions.
const RETRIES: BackoffConfig = BackoffConfig {
    init_backoff: Duration::from_millis(20),
    max_backoff: Duration::from_millis(50),
    base: 2.0,
    deadline: Some(Duration::from_millis(60)),
};

/// Parses the address of a topic into its brokers and its name.
///
/// # Errors
/// `InvalidArgument` if the address does not have the form `host:port[,host:port…]/topic`. The message omits the
/// address, because a malformed one may contain a password.
pub(super) fn parse(address: &str) -> Result<(Vec<&str>, &str), Error> {
    let invalid = || Error::invalid("invalid Kafka address: expected host:port[,host:port...]/topic");
    let (brokers, topic) = address.split_once('/').ok_or_else(invalid)?;
    let brokers: Vec<_> = brokers.split(',').map(str::trim).collect();
    let is_broker = |broker: &&str| {
        let parts = broker.rsplit_once(':');
        parts.is_some_and(|(host, port)| !host.is_empty() && !host.contains('@') && port.parse::<u16>().is_ok())
    };
    // These are Kafka's rules for topic names (org.apache.kafka.common.internals.Topic).
    let is_name_char = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let is_topic = (1..=249).contains(&topic.len()) && topic.bytes().all(is_name_char) && topic != "." && topic != "..";
    if !is_topic || !brokers.iter().all(is_broker) {
        return Err(invalid());
    }
    Ok((brokers, topic))
}

/// Returns the partition that Kafka's Java client chooses for a key.
pub(super) fn partition_of(key: &[u8], partitions: usize) -> usize {
    (murmur2(key) & 0x7fff_ffff) as usize % partitions
}

/// Computes the 32-bit MurmurHash2 with Kafka's seed.
pub(super) fn murmur2(bytes: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const FACTOR: u32 = 0x5bd1_e995;
    let (words, tail) = bytes.as_chunks::<4>();
    let mut hash = words.iter().fold(SEED ^ bytes.len() as u32, |hash, word| {
        let word = u32::from_le_bytes(*word).wrapping_mul(FACTOR);
        hash.wrapping_mul(FACTOR) ^ (word ^ (word >> 24)).wrapping_mul(FACTOR)
    });
    if !tail.is_empty() {
        let word = tail.iter().rev().fold(0, |word, byte| word << 8 | u32::from(*byte));
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(FACTOR);
    hash ^ (hash >> 15)
}

/// The connections to a topic's cluster.
struct Connection {
    client: Client,
    topic: String,
    credentials: Credentials,
    partition_count: usize,
    partitions: BTreeMap<usize, PartitionClient>,
    refresh_at: Instant,
}

/// Produces events to one topic.
pub(super) struct Producer {
    topic: KafkaTopic,
    connection: Option<Connection>,
    partition_count: usize,
}

impl Producer {
    pub fn new(topic: KafkaTopic) -> Self {
        Self { topic, connection: None, partition_count: 1 }
    }

    /// Returns the last known number of partitions, for which the next batches must be read.
    pub fn partition_count(&self) -> usize {
        self.partition_count
    }

    /// Produces the batches, and returns the outcome of each event in each batch. An event is delivered when all
    /// in-sync replicas have it. All events are postponed if the number of partitions has changed.
    ///
    /// # Errors
    /// Fails if the credentials cannot be loaded, no broker is available or the topic does not exist.
    pub async fn send(&mut self, batches: &[Batch], env: &Env) -> Result<Vec<Vec<Outcome>>, Error> {
        let mut connection = match self.connection.take() {
            Some(connection) if Instant::now() < connection.refresh_at => connection,
            stale => self.refresh(stale, env).await?,
        };
        let mut outcomes = Outcome::Postponed.for_all(batches);
        if std::mem::replace(&mut self.partition_count, connection.partition_count) == connection.partition_count {
            let mut by_partition: BTreeMap<usize, (Requests, Vec<&mut Outcome>)> = BTreeMap::new();
            for (batch, outcomes) in batches.iter().zip(&mut outcomes) {
                for (event, outcome) in batch.events.iter().zip(outcomes) {
                    let (records, outcomes) = by_partition.entry(event.partition).or_default();
                    records.push(record(&batch.queue, event), batch);
                    outcomes.push(outcome);
                }
            }
            let mut requests = Vec::new();
            for (index, (records, outcomes)) in by_partition {
                let cached = connection.partitions.remove(&index);
                requests.push(self.produce((&connection.client, &connection.topic), index, cached, records, outcomes));
            }
            for healthy in join_all(requests).await {
                match healthy {
                    Some((index, partition)) => drop(connection.partitions.insert(index, partition)),
                    None => connection.refresh_at = Instant::now(),
                }
            }
        }
        self.connection = Some(connection);
        Ok(outcomes)
    }

    /// Produces records to one partition in order, and sets their outcomes. The records after a rejected request stay
    /// postponed. Returns the partition's client unless a request failed.
    async fn produce(
        &self,
        (client, topic): (&Client, &str),
        index: usize,
        cached: Option<PartitionClient>,
        requests: Requests,
        mut outcomes: Vec<&mut Outcome>,
    ) -> Option<(usize, PartitionClient)> {
        let mut delivered = 0;
        let produce = async {
            let partition = match cached {
                Some(partition) => partition,
                None => self.request(client.partition_client(topic, index as i32, UnknownTopicHandling::Error)).await?,
            };
            for request in requests.all {
                let sent = delivered..delivered + request.len();
                let produce = async {
                    match partition.produce(request, Compression::NoCompression).await {
                        Ok(_) => Ok(Outcome::Delivered),
                        Err(error) if is_rejection(&error) => Ok(Outcome::Rejected(self.error(error))),
                        Err(error) => Err(error),
                    }
                };
                let outcome = self.request(produce).await?;
                outcomes[sent.clone()].iter_mut().for_each(|slot| **slot = outcome.clone());
                if outcome != Outcome::Delivered {
                    break;
                }
                delivered = sent.end;
            }
            Ok::<_, Error>(partition)
        };
        let result = produce.await.map_err(|error| error.context(format_args!("partition {index}")));
        if let Err(error) = &result {
            outcomes[delivered..].iter_mut().for_each(|slot| **slot = Outcome::Failed(error.clone()));
        }
        result.ok().map(|partition| (index, partition))
    }

    /// Reads the credentials and the topic's metadata. Keeps the old connections if they are still usable.
    async fn refresh(&self, old: Option<Connection>, env: &Env) -> Result<Connection, Error> {
        let (brokers, topic) = parse(&self.topic.address)?;
        let credentials = Credentials::load(self.topic.credential_sources(), env).await?;
        if let Some(old) = old.filter(|old| old.credentials == credentials) {
            match self.count_partitions(&old.client, topic).await {
                Ok(partition_count) => {
                    return Ok(Connection { partition_count, refresh_at: Instant::now() + REFRESH_INTERVAL, ..old });
                }
                Err(error) => tracing::debug!(%error, "failed to refresh the Kafka metadata; reconnecting"),
            }
        }
        // Try the brokers concurrently, so that one that does not respond cannot use up the timeout.
        let attempts: Vec<_> =
            brokers.iter().map(|broker| Box::pin(self.builder(broker, &credentials).build())).collect();
        let client = self.request(select_ok(attempts)).await?.0;
        let partition_count = self.count_partitions(&client, topic).await?;
        let topic = topic.to_owned();
        let refresh_at = Instant::now() + REFRESH_INTERVAL;
        Ok(Connection { client, topic, credentials, partition_count, partitions: BTreeMap::new(), refresh_at })
    }

    fn builder(&self, broker: &str, credentials: &Credentials) -> ClientBuilder {
        let mut builder = ClientBuilder::new(vec![broker.to_owned()]).client_id("ozone").backoff_config(RETRIES);
        if let Some(tls) = &credentials.tls {
            builder = builder.tls_config(tls.rustls());
        }
        if let (Some(mechanism), Some(user), Some(password)) = (self.topic.sasl, &self.topic.user, &credentials.secret)
        {
            let login = client::Credentials::new(user.clone(), password.expose().to_owned());
            builder = builder.sasl_config(match mechanism {
                Mechanism::Plain => SaslConfig::Plain(login),
                Mechanism::ScramSha256 => SaslConfig::ScramSha256(login),
                Mechanism::ScramSha512 => SaslConfig::ScramSha512(login),
            });
        }
        builder
    }

    /// Returns the topic's number of partitions. Also updates the client's cache of the partitions' leaders.
    async fn count_partitions(&self, client: &Client, name: &str) -> Result<usize, Error> {
        let topics = self.request(client.list_topics()).await?;
        let count = topics.iter().find(|topic| topic.name == name).map_or(0, |topic| topic.partitions.len());
        if count == 0 {
            Err(self.error("the topic does not exist, or the user has no access to it"))
        } else {
            Ok(count)
        }
    }

    /// Waits for a request until the timeout.
    async fn request<T>(&self, request: impl Future<Output = client::error::Result<T>>) -> Result<T, Error> {
        let timeout = self.topic.timeout.duration();
        match tokio::time::timeout(timeout, request).await {
            Ok(result) => result.map_err(|error| self.error(error)),
            Err(_) => Err(self.error(format_args!("no response within {timeout:?}"))),
        }
    }

    fn error(&self, cause: impl Display) -> Error {
        Error::new(ErrorCode::Unavailable, format!("failed to produce to Kafka topic {}: {cause}", self.topic.address))
    }
}

fn record(queue: &QueueRow, event: &QueuedEvent) -> Record {
    Record {
        key: Some(message::record_key(queue, &event.row.event)),
        value: Some(message::encode(queue, std::slice::from_ref(event))),
        headers: BTreeMap::new(),
        timestamp: DateTime::from_timestamp_millis(event.row.event.time_ms as i64).unwrap_or_default(),
    }
}

/// Returns whether the broker has refused the records themselves.
fn is_rejection(error: &client::error::Error) -> bool {
    use ProtocolError::{InvalidRecord, InvalidTimestamp, MessageTooLarge, RecordListTooLarge};
    let client::error::Error::ServerError { protocol_error, .. } = error else { return false };
    matches!(protocol_error, InvalidRecord | InvalidTimestamp | MessageTooLarge | RecordListTooLarge)
}

/// The records for one partition, divided into requests of about `Limits::kafka_request_bytes`.
#[derive(Default)]
struct Requests {
    all: Vec<Vec<Record>>,
    /// The number of bytes that the last request can still take.
    free_bytes: usize,
}

impl Requests {
    fn push(&mut self, record: Record, batch: &Batch) {
        let (is_isolated, bytes_max) = (batch.isolates_events(), batch.limits.kafka_request_bytes);
        let size = if is_isolated { bytes_max } else { record.approximate_size() };
        match self.all.last_mut().filter(|_| self.free_bytes > 0 && !is_isolated) {
            Some(request) => request.push(record),
            None => {
                self.all.push(vec![record]);
                self.free_bytes = bytes_max;
            }
        }
        self.free_bytes = self.free_bytes.saturating_sub(size);
    }
}
