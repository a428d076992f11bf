//! A minimal client for Hadoop's RPC and data transfer protocols, which reads or writes one file with simple
//! authentication.
//!
//! The field numbers come from Hadoop's `.proto` files. Blocks and tokens are passed through without being decoded.

use std::collections::VecDeque;

use anyhow::{Context, Result, ensure};
use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::http::connect;

const PROTOCOL: &str = "org.apache.hadoop.hdfs.protocol.ClientProtocol";
const CLIENT: &str = "DFSClient_freon";
const WRITE_BLOCK: u8 = 80;
const READ_BLOCK: u8 = 81;
/// Number of data bytes in a full packet, the same as in Hadoop's client.
const PACKET_DATA_SIZE: usize = 64_512;
/// LIMIT: Maximum size in bytes of a received message or packet.
const MESSAGE_MAX: usize = 16 << 20;

/// A builder that encodes a protobuf message field by field.
#[derive(Default)]
struct MessageBuilder(Vec<u8>);

impl MessageBuilder {
    fn number(mut self, field: u32, value: u64) -> Self {
        prost::encoding::uint64::encode(field, &value, &mut self.0);
        self
    }

    fn bytes(mut self, field: u32, value: impl AsRef<[u8]>) -> Self {
        prost::encoding::bytes::encode(field, &value.as_ref().to_vec(), &mut self.0);
        self
    }

    /// Returns the encoded message, prefixed with its length.
    fn delimited(self) -> Vec<u8> {
        let mut prefix = Vec::new();
        prost::encoding::encode_varint(self.0.len() as u64, &mut prefix);
        [prefix, self.0].concat()
    }
}

fn fields() -> MessageBuilder {
    MessageBuilder::default()
}

/// Any message whose first field is another message.
#[derive(Message)]
struct Wrapper {
    #[prost(bytes = "bytes", tag = "1")]
    inner: Bytes,
}

#[derive(Message)]
struct ResponseHeader {
    #[prost(uint32, tag = "2")]
    status: u32,
    #[prost(string, tag = "5")]
    message: String,
}

#[derive(Message)]
struct FileStatus {
    #[prost(uint64, tag = "13")]
    file_id: u64,
}

#[derive(Message)]
struct LocatedBlocks {
    #[prost(message, repeated, tag = "2")]
    blocks: Vec<LocatedBlock>,
}

#[derive(Message)]
struct LocatedBlock {
    #[prost(bytes = "bytes", tag = "1")]
    block: Bytes,
    #[prost(message, repeated, tag = "3")]
    datanodes: Vec<Wrapper>,
    #[prost(bytes = "bytes", tag = "5")]
    token: Bytes,
}

#[derive(Message)]
struct ExtendedBlock {
    #[prost(uint64, tag = "4")]
    length: u64,
}

#[derive(Message)]
struct DatanodeId {
    #[prost(string, tag = "1")]
    address: String,
    #[prost(uint32, tag = "4")]
    port: u32,
}

#[derive(Message)]
struct BlockOpResponse {
    #[prost(uint32, tag = "1")]
    status: u32,
    #[prost(string, tag = "5")]
    message: String,
}

#[derive(Message)]
struct PacketHeader {
    #[prost(sfixed64, required, tag = "1")]
    offset: i64,
    #[prost(sfixed64, required, tag = "2")]
    sequence: i64,
    #[prost(bool, required, tag = "3")]
    is_last: bool,
    #[prost(sfixed32, required, tag = "4")]
    length: i32,
}

#[derive(Message)]
struct PipelineAck {
    #[prost(sint64, tag = "1")]
    sequence: i64,
    #[prost(uint32, repeated, tag = "2")]
    statuses: Vec<u32>,
}

async fn read_bytes(stream: &mut (impl AsyncRead + Unpin), length: usize) -> Result<Bytes> {
    ensure!(length <= MESSAGE_MAX, "the gateway's message of {length} bytes exceeds the maximum of {MESSAGE_MAX}");
    let mut bytes = vec![0; length];
    stream.read_exact(&mut bytes).await.context("failed to read from the gateway")?;
    Ok(bytes.into())
}

async fn read_message<M: Message + Default>(stream: &mut (impl AsyncRead + Unpin)) -> Result<M> {
    let mut length = 0;
    for shift in (0..28).step_by(7) {
        let byte = stream.read_u8().await.context("failed to read from the gateway")?;
        length |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    Ok(M::decode(read_bytes(stream, length).await?)?)
}

/// The path of a file, with the NameNode address and user name for accessing it.
pub(super) struct File {
    authority: String,
    user: String,
    path: String,
}

impl File {
    pub fn new(authority: &str, user: &str, path: String) -> Self {
        Self { authority: authority.to_owned(), user: user.to_owned(), path }
    }

    /// Sends one RPC on a new connection and returns the encoded response. Adds the file's path as field 1 of the
    /// request.
    async fn call(&self, method: &str, request: MessageBuilder) -> Result<Bytes> {
        let client_id: [u8; 16] = rand::make_rng::<StdRng>().random();
        let frame = |zigzag_id: u64, parts: Vec<u8>| {
            let body = [fields().number(1, 2).number(3, zigzag_id).bytes(4, client_id).delimited(), parts].concat();
            [(body.len() as u32).to_be_bytes().to_vec(), body].concat()
        };
        // The connection context has call ID -3 (5 in zigzag encoding), and the call itself has ID 0.
        let context = frame(5, fields().bytes(2, fields().bytes(1, &self.user).0).bytes(3, PROTOCOL).delimited());
        let header = fields().bytes(1, method).bytes(2, PROTOCOL).number(3, 1).delimited();
        let call = frame(0, [header, request.bytes(1, &self.path).delimited()].concat());
        let mut stream = connect(&self.authority).await?;
        stream.write_all(&[b"hrpc\x09\0\0".to_vec(), context, call].concat()).await?;
        let length = stream
            .read_u32()
            .await
            .with_context(|| format!("failed to read the response to {method} for {}", self.path))?;
        let mut response = read_bytes(&mut stream, length as usize).await?;
        let header = ResponseHeader::decode_length_delimited(&mut response)?;
        ensure!(header.status == 0, "{method} failed for {}: {}", self.path, header.message);
        prost::decode_length_delimiter(&mut response)?;
        Ok(response)
    }

    /// Sends one RPC and decodes the message in the first field of the response.
    async fn call_and_decode<M: Message + Default>(&self, method: &str, request: MessageBuilder) -> Result<M> {
        Ok(M::decode(Wrapper::decode(self.call(method, request).await?)?.inner)?)
    }

    /// Opens the file for reading.
    pub async fn open(self) -> Result<Reader> {
        let located: LocatedBlocks =
            self.call_and_decode("getBlockLocations", fields().number(2, 0).number(3, 1 << 60)).await?;
        let mut reader = Reader { blocks: located.blocks.into(), stream: None, packet: Bytes::new() };
        reader.stream = Some(reader.next_block().await?);
        Ok(reader)
    }

    /// Creates or overwrites the file, as one block of `length` bytes.
    pub async fn create(self, length: usize) -> Result<Writer> {
        let block_size = (length as u64 + 1).next_multiple_of(1 << 20);
        let create = fields().bytes(2, fields().number(1, 0o644).0).bytes(3, CLIENT).number(4, 3).number(5, 1);
        let status: FileStatus = self.call_and_decode("create", create.number(6, 3).number(7, block_size)).await?;
        let located: LocatedBlock =
            self.call_and_decode("addBlock", fields().bytes(2, CLIENT).number(5, status.file_id)).await?;
        let no_checksums = fields().number(1, 0).number(2, 512).0;
        let stream =
            located.start_operation(WRITE_BLOCK, fields().number(4, 6).number(5, 1).bytes(9, no_checksums)).await?;
        Ok(Writer {
            file: self,
            id: status.file_id,
            block: located.block,
            stream,
            packet: Vec::new(),
            sent: 0,
            sequence: 0,
        })
    }
}

impl LocatedBlock {
    /// Starts a read or write operation on the block's first datanode.
    async fn start_operation(&self, operation: u8, request: MessageBuilder) -> Result<BufReader<TcpStream>> {
        let datanode =
            DatanodeId::decode(self.datanodes.first().context("the block has no datanode location")?.inner.clone())?;
        let header = fields().bytes(1, fields().bytes(1, &self.block).bytes(2, &self.token).0).bytes(2, CLIENT);
        let mut stream = connect(&format!("{}:{}", datanode.address, datanode.port)).await?;
        stream.write_all(&[vec![0, 28, operation], request.bytes(1, header.0).delimited()].concat()).await?;
        let response: BlockOpResponse = read_message(&mut stream).await?;
        ensure!(response.status == 0, "the gateway rejected the block operation: {}", response.message);
        Ok(stream)
    }
}

/// Reads the blocks of a file sequentially.
pub(super) struct Reader {
    blocks: VecDeque<LocatedBlock>,
    stream: Option<BufReader<TcpStream>>,
    packet: Bytes,
}

impl Reader {
    async fn next_block(&mut self) -> Result<BufReader<TcpStream>> {
        let located = self.blocks.pop_front().context("the file is shorter than expected")?;
        let length = ExtendedBlock::decode(located.block.clone())?.length;
        located.start_operation(READ_BLOCK, fields().number(2, 0).number(3, length)).await
    }

    /// Reads the next `length` bytes.
    pub async fn read(&mut self, length: usize) -> Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(length);
        loop {
            bytes.put(Buf::take(&mut self.packet, length - bytes.len()));
            if bytes.len() == length {
                return Ok(bytes);
            }
            let mut stream = match self.stream.take() {
                Some(stream) => stream,
                None => self.next_block().await?,
            };
            let payload = stream.read_u32().await?;
            let header = stream.read_u16().await?;
            let header = PacketHeader::decode(read_bytes(&mut stream, header.into()).await?)?;
            let mut payload = read_bytes(&mut stream, (payload as usize).saturating_sub(4)).await?;
            // Skip the checksums, which precede the data.
            self.packet = payload.split_off(payload.len().saturating_sub(header.length as usize));
            self.stream = (!header.is_last).then_some(stream);
        }
    }
}

/// Writes a file in full packets.
pub(super) struct Writer {
    file: File,
    id: u64,
    block: Bytes,
    stream: BufReader<TcpStream>,
    packet: Vec<u8>,
    sent: i64,
    sequence: i64,
}

impl Writer {
    /// Appends bytes to the file. Acknowledgements are only a few bytes each, so they stay in the socket buffer until
    /// `close` reads them.
    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            let free_space = PACKET_DATA_SIZE - self.packet.len();
            self.packet.put(Buf::take(&mut bytes, free_space));
            if self.packet.len() == PACKET_DATA_SIZE {
                self.send(false).await?;
            }
        }
        Ok(())
    }

    async fn send(&mut self, is_last: bool) -> Result<()> {
        let data = std::mem::take(&mut self.packet);
        let header = PacketHeader { offset: self.sent, sequence: self.sequence, is_last, length: data.len() as i32 };
        self.sent += data.len() as i64;
        self.sequence += 1;
        let lengths =
            [&(data.len() as u32 + 4).to_be_bytes()[..], &(header.encoded_len() as u16).to_be_bytes()].concat();
        self.stream
            .write_all(&[lengths, header.encode_to_vec(), data].concat())
            .await
            .context("failed to send a packet")
    }

    /// Finishes the block, waits for all acknowledgements, and closes the file.
    pub async fn close(mut self) -> Result<()> {
        if !self.packet.is_empty() {
            self.send(false).await?;
        }
        self.send(true).await?;
        loop {
            let ack: PipelineAck = read_message(&mut self.stream).await?;
            ensure!(
                ack.statuses.iter().all(|status| *status == 0),
                "the gateway reported an error for packet {}",
                ack.sequence
            );
            if ack.sequence == self.sequence - 1 {
                break;
            }
        }
        // In protobuf the last value of a field wins, so appending this field overrides the block's length.
        let last_block = MessageBuilder(self.block.to_vec()).number(4, self.sent as u64);
        self.file.call("complete", fields().bytes(2, CLIENT).bytes(3, last_block.0).number(4, self.id)).await.map(drop)
    }
}
