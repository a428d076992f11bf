//! The delivery of TCP segments: delay, retransmission, resets and keep-alive, with Linux's default timers.

use std::collections::VecDeque;
use std::time::Duration;

use rand::RngExt;

use super::link::{QUEUE_DELAY, transfer_time};
use super::sockets::{Socket, SocketId, State};
use super::{Event, Kernel};
use crate::Host;

/// The first retransmission timeout, which doubles with each failure, and the time after which a socket gives up.
const DATA_RETRIES: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(924));
const SYN_RETRIES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(127));
const RETRANSMISSION_TIMEOUT_MAX: Duration = Duration::from_secs(120);
/// The range of a connection's share of a full link, relative to the average. TCP is not fair either.
const SHARES: std::ops::Range<f64> = 0.4..1.6;

pub(super) enum Segment {
    Syn,
    Data(Vec<u8>),
    Fin,
    Reset,
}

impl Segment {
    fn length(&self) -> usize {
        if let Self::Data(data) = self { data.len() } else { 0 }
    }
}

/// The segments that a socket has sent and that have not arrived yet.
#[derive(Default)]
pub(super) struct Sender {
    /// Each segment with its earliest time of arrival.
    queue: VecDeque<(Duration, Segment)>,
    /// The segments that wait for a link with a limited bandwidth, and the bytes of the first that have left.
    unsent: VecDeque<Segment>,
    unsent_offset: usize,
    /// The connection's share of such a link, which is drawn at its first use.
    share: Option<f64>,
    /// The bytes in `queue` and `unsent`.
    pub bytes: usize,
    is_timer_set: bool,
    /// While packets are lost: the time of the first loss, and the current retransmission timeout.
    backoff: Option<(Duration, Duration)>,
}

impl Sender {
    /// Takes the next packet from the unsent segments, with at most `length_max` bytes of data.
    fn take_packet(&mut self, length_max: usize) -> Option<Segment> {
        if let Some(control) = self.unsent.pop_front_if(|segment| !matches!(segment, Segment::Data(_))) {
            return Some(control);
        }
        let mut packet = Vec::new();
        while packet.len() < length_max
            && let Some(Segment::Data(data)) = self.unsent.front()
        {
            let rest = &data[self.unsent_offset..];
            let length = rest.len().min(length_max - packet.len());
            packet.extend_from_slice(&rest[..length]);
            self.unsent_offset += length;
            if self.unsent_offset == data.len() {
                self.unsent.pop_front();
                self.unsent_offset = 0;
            }
        }
        (!packet.is_empty()).then_some(Segment::Data(packet))
    }

    fn discard_unsent(&mut self) {
        let length: usize = self.unsent.drain(..).map(|segment| segment.length()).sum();
        self.bytes -= length - std::mem::take(&mut self.unsent_offset);
    }
}

impl Kernel {
    pub(super) fn send_segment(&mut self, id: SocketId, segment: Segment) {
        let Some(Socket { host, remote_host, sender, .. }) = self.network.get(id) else { return };
        let (outbound, inbound) = (&self.hosts[host.0].outbound, &self.hosts[remote_host.0].inbound);
        let is_limited = host != remote_host && outbound.bytes_per_second.or(inbound.bytes_per_second).is_some();
        sender.bytes += segment.length();
        if !is_limited && sender.unsent.is_empty() {
            return self.launch(id, segment, self.now);
        }
        if matches!(segment, Segment::Reset) {
            sender.discard_unsent();
        }
        sender.unsent.push_back(segment);
        if !sender.is_timer_set {
            self.send_packet(id);
        }
    }

    /// Puts the next packet of unsent data into the queues of both hosts.
    fn send_packet(&mut self, id: SocketId) {
        let (now, receive_window) = (self.now, self.network.receive_window(id));
        let Some(Socket { host, remote_host, sender, .. }) = self.network.get(id) else { return };
        let (from, to) = (host.0, remote_host.0);
        let share = *sender.share.get_or_insert_with(|| self.rng.random_range(SHARES));
        let window = self.hosts[from].outbound.window(now).min(self.hosts[to].inbound.window(now)) * share;
        let Some(packet) = sender.take_packet(receive_window.min(window as usize)) else {
            // The receiver has no space. A probe finds out when it has, or that it is gone.
            sender.is_timer_set = true;
            self.set_timer(now + QUEUE_DELAY, Event::Deliver(id));
            return;
        };
        let length = packet.length();
        let mut departure = self.hosts[from].outbound.push(now, length).max(self.hosts[to].inbound.push(now, length));
        if matches!(packet, Segment::Syn) {
            departure += self.hosts[to].outbound.idle_at(now).max(self.hosts[from].inbound.idle_at(now)) - now;
        }
        self.launch(id, packet, departure);
    }

    /// Schedules the arrival of a segment that leaves the hosts' queues at `departure`.
    fn launch(&mut self, id: SocketId, segment: Segment, departure: Duration) {
        let Some(&mut Socket { host, remote_host, .. }) = self.network.get(id) else { return };
        let link = self.network.link(host, remote_host);
        let mut delay = link.latency + link.jitter.mul_f64(self.rng.random());
        if matches!(segment, Segment::Syn) {
            delay += self.network.link(remote_host, host).latency;
        }
        let Some(Socket { sender, .. }) = self.network.get(id) else { return };
        let start = sender.queue.back().map_or(Duration::ZERO, |(arrival, _)| *arrival).max(departure + delay);
        let arrival = start + transfer_time(segment.length(), link.bytes_per_second);
        sender.queue.push_back((arrival, segment));
        if !std::mem::replace(&mut sender.is_timer_set, true) {
            self.set_timer(arrival, Event::Deliver(id));
        }
    }

    /// Decides whether one packet arrives.
    fn passes(&mut self, from: Host, to: Host) -> bool {
        let loss = self.network.link(from, to).loss;
        self.hosts[to.0].is_on && (loss == 0.0 || self.rng.random::<f64>() >= loss)
    }

    /// Tries to deliver the segments that are due.
    pub(super) fn deliver(&mut self, id: SocketId) {
        let Some(&mut Socket { host, remote_host, state, peer, .. }) = self.network.get(id) else { return };
        if state == State::Failed {
            return;
        }
        let arrives = self.passes(host, remote_host);
        let is_answered = arrives && self.passes(remote_host, host);
        match (state, peer.filter(|peer| self.is_connected(*peer))) {
            (State::Connecting, _) if is_answered => return self.establish(id),
            (State::Connected, Some(peer)) if arrives => self.receive_segments(id, peer),
            (State::Connected, None) if is_answered => return self.fail(id, libc::ECONNRESET),
            _ => {}
        }
        // Without an acknowledgement, the sender sends nothing new until a retransmission succeeds.
        if is_answered { self.continue_sending(id) } else { self.back_off(id) }
    }

    fn is_connected(&mut self, id: SocketId) -> bool {
        self.network.get(id).is_some_and(|socket| socket.state == State::Connected)
    }

    fn receive_segments(&mut self, id: SocketId, peer: SocketId) {
        let now = self.now;
        while let Some(Socket { host, remote_host, sender, .. }) = self.network.get(id)
            && let Some((_, segment)) = sender.queue.pop_front_if(|(arrival, _)| *arrival <= now)
        {
            sender.bytes -= segment.length();
            if host != remote_host {
                self.hosts[host.0].outbound.delivered_bytes += segment.length() as u64;
                self.hosts[remote_host.0].inbound.delivered_bytes += segment.length() as u64;
            }
            let Some(receiver) = self.network.get(peer) else { return };
            match segment {
                // The receiver still sends its own queue, and then resets the connection.
                Segment::Data(_) if receiver.is_closed => return self.send_segment(peer, Segment::Reset),
                Segment::Data(data) if receiver.received.is_empty() => receiver.received = data.into(),
                Segment::Data(data) => receiver.received.extend(&data),
                Segment::Fin => receiver.has_received_fin = true,
                Segment::Reset | Segment::Syn => return self.fail(peer, libc::ECONNRESET),
            }
            self.notify_socket(peer);
        }
    }

    fn continue_sending(&mut self, id: SocketId) {
        let Some(socket) = self.network.get(id) else { return };
        socket.sender.backoff = None;
        match socket.sender.queue.front() {
            Some(&(arrival, _)) => drop(self.set_timer(arrival, Event::Deliver(id))),
            None if !socket.sender.unsent.is_empty() => {
                socket.sender.is_timer_set = false;
                self.send_packet(id);
            }
            None if socket.is_closed => self.network.sockets[id] = None,
            None => socket.sender.is_timer_set = false,
        }
        self.offer_space(id);
    }

    fn back_off(&mut self, id: SocketId) {
        let Some(socket) = self.network.get(id) else { return };
        let (first, limit) = if socket.state == State::Connecting { SYN_RETRIES } else { DATA_RETRIES };
        let (since, timeout) = match socket.sender.backoff {
            Some((since, timeout)) => (since, (timeout * 2).min(RETRANSMISSION_TIMEOUT_MAX)),
            None => (self.now, first),
        };
        if self.now - since >= limit {
            return self.fail(id, libc::ETIMEDOUT);
        }
        socket.sender.backoff = Some((since, timeout));
        self.set_timer(self.now + timeout, Event::Deliver(id));
    }

    /// Completes the handshake of a connecting socket, or refuses it.
    fn establish(&mut self, id: SocketId) {
        let Some(&mut Socket { host, remote_host, local, remote: Some(remote), .. }) = self.network.get(id) else {
            return;
        };
        let listener_id = self.network.ports.get(&(remote_host, remote.port())).copied();
        let listener = listener_id.and_then(|listener| self.network.get(listener)).filter(|listener| {
            let ip = listener.local.ip();
            listener.state == State::Listening && (ip.is_unspecified() || ip == remote.ip())
        });
        let (Some(listener_id), Some(&mut Socket { keep_alive, .. })) = (listener_id, listener) else {
            return self.fail(id, libc::ECONNREFUSED);
        };
        let accepted = self.network.add(Socket {
            local: remote,
            remote: Some(local),
            remote_host: host,
            peer: Some(id),
            keep_alive,
            ..Socket::new(remote_host, State::Connected)
        });
        if let Some(listener) = self.network.get(listener_id) {
            listener.backlog.push_back(accepted);
        }
        if let Some(socket) = self.network.get(id) {
            (socket.state, socket.peer, socket.sender) = (State::Connected, Some(accepted), Sender::default());
        }
        for socket in [id, accepted] {
            self.start_probing(socket);
        }
        self.notify_socket(listener_id);
        self.notify_socket(id);
    }

    /// Ends a connection on one side.
    fn fail(&mut self, id: SocketId, error: libc::c_int) {
        let Some(socket) = self.network.get(id) else { return };
        if socket.is_closed {
            self.network.sockets[id] = None;
        } else {
            // After an orderly shutdown by the peer, reads return the end of the stream and writes fail with `EPIPE`.
            socket.error = (!socket.has_received_fin).then_some(error);
            (socket.state, socket.sender) = (State::Failed, Sender::default());
            self.notify_socket(id);
        }
    }

    pub fn reset_connections(&mut self, a: Host, b: Host) -> usize {
        let mut ends = 0_usize;
        for id in 0..self.network.sockets.len() {
            if let Some(&mut Socket { host, remote_host, state: State::Connected, .. }) = self.network.get(id)
                && [(a, b), (b, a)].contains(&(host, remote_host))
            {
                self.fail(id, libc::ECONNRESET);
                ends += 1;
            }
        }
        ends.div_ceil(2)
    }

    /// Starts the keep-alive timer of a connected socket that has the option.
    pub fn start_probing(&mut self, id: SocketId) {
        if let Some(socket) = self.network.get(id)
            && socket.state == State::Connected
            && socket.keep_alive.is_enabled
            && !std::mem::replace(&mut socket.is_probing, true)
        {
            // The program may still shorten the idle time, so the first probe comes early.
            let idle = socket.keep_alive.idle.min(Duration::from_secs(60));
            self.set_timer(self.now + idle, Event::Probe(id));
        }
    }

    /// Sends a keep-alive probe. As on Linux, a socket with unacknowledged data relies on retransmissions instead.
    pub(super) fn probe(&mut self, id: SocketId) {
        let Some(socket) = self.network.get(id).filter(|socket| socket.state == State::Connected) else { return };
        let Socket { host, remote_host, peer, keep_alive, failed_probes, .. } = *socket;
        let (delay, failed_probes) = if socket.sender.is_timer_set {
            (keep_alive.idle, 0)
        } else if failed_probes >= keep_alive.probes {
            return self.fail(id, libc::ETIMEDOUT);
        } else if !(self.passes(host, remote_host) && self.passes(remote_host, host)) {
            (keep_alive.interval, failed_probes + 1)
        } else if peer.is_some_and(|peer| self.is_connected(peer)) {
            (keep_alive.idle, 0)
        } else {
            return self.fail(id, libc::ECONNRESET);
        };
        if let Some(socket) = self.network.get(id) {
            socket.failed_probes = failed_probes;
        }
        self.set_timer(self.now + delay, Event::Probe(id));
    }
}
