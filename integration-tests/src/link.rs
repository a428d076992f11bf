//! A TCP proxy that simulates a one-way network partition by holding back the bytes that travel to one end. The bytes
//! are delayed rather than lost, as with TCP retransmission.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

/// One end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    /// The end that opened the connection.
    Client,
    /// The end that accepted the connection.
    Server,
}

#[derive(Default)]
struct LinkState {
    /// The end to which traffic is currently held back, if any.
    blocked: Mutex<Option<End>>,
    healed: Condvar,
    /// Whether the link has stopped accepting connections.
    closed: AtomicBool,
}

impl LinkState {
    fn lock_blocked(&self) -> MutexGuard<'_, Option<End>> {
        self.blocked.lock().expect("the lock should not be poisoned")
    }

    fn wait_until_unblocked(&self, towards: End) {
        drop(self.healed.wait_while(self.lock_blocked(), |blocked| *blocked == Some(towards)));
    }
}

/// A TCP proxy in front of one server. Dropping it closes the listener, but existing connections continue.
pub struct Link {
    address: SocketAddr,
    state: Arc<LinkState>,
}

impl Link {
    /// Starts a proxy that listens on `address` and forwards to `server`.
    ///
    /// # Panics
    /// If the address is in use.
    pub fn new(address: SocketAddr, server: SocketAddr) -> Self {
        let listener = TcpListener::bind(address).unwrap_or_else(|error| panic!("failed to bind {address}: {error}"));
        let state = Arc::new(LinkState::default());
        let shared = state.clone();
        std::thread::spawn(move || {
            for client in listener.incoming() {
                if shared.closed.load(Ordering::SeqCst) {
                    return;
                }
                // If the server is down, the client sees its connection close immediately.
                let _ = client.and_then(|client| connect(client, server, &shared));
            }
        });
        Self { address, state }
    }

    /// Holds back all traffic toward one end.
    pub fn partition(&self, towards: End) {
        *self.state.lock_blocked() = Some(towards);
    }

    /// Ends the partition and delivers the delayed bytes.
    pub fn heal(&self) {
        *self.state.lock_blocked() = None;
        self.state.healed.notify_all();
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.heal();
        self.state.closed.store(true, Ordering::SeqCst);
        // Wake the accept thread so that it exits.
        let _ = TcpStream::connect(self.address);
    }
}

fn connect(client: TcpStream, server: SocketAddr, state: &Arc<LinkState>) -> io::Result<()> {
    let server = TcpStream::connect(server)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let reverse = (server.try_clone()?, client.try_clone()?);
    for ((from, to), towards) in [((client, server), End::Server), (reverse, End::Client)] {
        let state = state.clone();
        std::thread::spawn(move || {
            // Either end may disconnect at any time.
            let _ = forward(&from, &to, &state, towards);
            let _ = (from.shutdown(Shutdown::Read), to.shutdown(Shutdown::Write));
        });
    }
    Ok(())
}

fn forward(mut from: &TcpStream, mut to: &TcpStream, state: &LinkState, towards: End) -> io::Result<()> {
    let mut buffer = vec![0; 256 << 10];
    loop {
        let length = from.read(&mut buffer)?;
        state.wait_until_unblocked(towards);
        if length == 0 {
            return Ok(());
        }
        to.write_all(&buffer[..length])?;
    }
}
