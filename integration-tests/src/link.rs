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
struct Gate {
    /// The end to which traffic is currently held back, if any.
    cut: Mutex<Option<End>>,
    healed: Condvar,
    /// Whether the link has stopped accepting connections.
    closed: AtomicBool,
}

impl Gate {
    fn cut(&self) -> MutexGuard<'_, Option<End>> {
        self.cut.lock().expect("the lock should not be poisoned")
    }

    fn pass(&self, towards: End) {
        drop(self.healed.wait_while(self.cut(), |cut| *cut == Some(towards)));
    }
}

/// A TCP proxy in front of one server. Dropping it closes the listener, but existing connections continue.
pub struct Link {
    at: SocketAddr,
    gate: Arc<Gate>,
}

impl Link {
    /// Starts a proxy that listens on `address` and forwards to `server`.
    ///
    /// # Panics
    /// If the address is in use.
    pub fn new(at: SocketAddr, server: SocketAddr) -> Self {
        let listener = TcpListener::bind(at).unwrap_or_else(|error| panic!("failed to bind {at}: {error}"));
        let gate = Arc::new(Gate::default());
        let held = gate.clone();
        std::thread::spawn(move || {
            for client in listener.incoming() {
                if held.closed.load(Ordering::SeqCst) {
                    return;
                }
                // If the server is down, the client sees its connection close immediately.
                let _ = client.and_then(|client| connect(client, server, &held));
            }
        });
        Self { at, gate }
    }

    /// Holds back all traffic toward one end.
    pub fn cut(&self, towards: End) {
        *self.gate.cut() = Some(towards);
    }

    /// Ends the partition and delivers the delayed bytes.
    pub fn heal(&self) {
        *self.gate.cut() = None;
        self.gate.healed.notify_all();
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.heal();
        self.gate.closed.store(true, Ordering::SeqCst);
        // Wake the accept thread so that it exits.
        let _ = TcpStream::connect(self.at);
    }
}

fn connect(client: TcpStream, server: SocketAddr, gate: &Arc<Gate>) -> io::Result<()> {
    let server = TcpStream::connect(server)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let back = (server.try_clone()?, client.try_clone()?);
    for ((from, to), towards) in [((client, server), End::Server), (back, End::Client)] {
        let gate = gate.clone();
        std::thread::spawn(move || {
            // Either end may disconnect at any time.
            let _ = pump(&from, &to, &gate, towards);
            let _ = (from.shutdown(Shutdown::Read), to.shutdown(Shutdown::Write));
        });
    }
    Ok(())
}

fn pump(mut from: &TcpStream, mut to: &TcpStream, gate: &Gate, towards: End) -> io::Result<()> {
    let mut buffer = vec![0; 256 << 10];
    loop {
        let length = from.read(&mut buffer)?;
        gate.pass(towards);
        if length == 0 {
            return Ok(());
        }
        to.write_all(&buffer[..length])?;
    }
}
