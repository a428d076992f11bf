//! Chooses ports before any role starts, and reserves them until the roles listen on them.
//!
//! A reservation is a socket that is bound but never listens. A role can still bind the port, because it sets
//! `SO_REUSEADDR`. A search for a free port binds without that option and fails, so two clusters that start at the same
//! time never choose the same port.
//!
//! A fixed or preferred port is bound with `SO_REUSEADDR`, because connections of an earlier cluster may be in
//! `TIME_WAIT`. That bind would also succeed on a reserved port, so each reservation also has a claim: an abstract Unix
//! socket named after the address, which only one process can bind.
//!
//! Free ports are chosen below the kernel's ephemeral port range. A port in that range that is free now may be in use
//! by an outgoing connection when the cluster restarts.

use std::io;
use std::net::SocketAddr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};
use std::time::{Duration, Instant};

use ozone_common::env::Rng;
use tokio::net::TcpSocket;

use crate::Error;

/// How to choose a port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PortChoice {
    /// Use this port, and fail if it is in use.
    Fixed(u16),
    /// Use this port if it is free, and otherwise any free port.
    Preferred(u16),
    /// Use any free port.
    Any,
}

/// Describes the use of a port, for error messages.
#[derive(Clone, Debug)]
pub(crate) struct Purpose {
    /// The listener that needs the port, such as `the S3 gateway`.
    pub listener: String,
    /// The flag that sets the port.
    pub flag: &'static str,
}

/// A reserved port: a bound socket and its claim. Dropping the reservation releases the port.
pub(crate) struct Reservation {
    _socket: TcpSocket,
    _claim: UnixDatagram,
}

/// The lowest port that is chosen at random. The end-to-end tests assign the ports below it.
const RANDOM_PORT_MIN: u16 = 16_000;
/// Maximum time to wait for a claim that was just released. A forked child shares the claim until it calls `exec`.
const CLAIM_TIMEOUT: Duration = Duration::from_millis(500);
/// LIMIT: maximum number of random ports to try.
const ATTEMPTS_MAX: usize = 2_000;

/// A port that a role needs.
pub(crate) struct PortRequest {
    /// The host to listen on; the port is ignored.
    pub address: SocketAddr,
    pub choice: PortChoice,
    pub purpose: Purpose,
}

/// Reserves a different port for each request, and returns the reservations in the order of the requests.
///
/// # Errors
/// Returns [`Error::Settings`] if two requests have the same fixed port, and otherwise the errors of [`reserve`].
pub(crate) fn reserve_all(requests: &[PortRequest], rng: &dyn Rng) -> Result<Vec<(SocketAddr, Reservation)>, Error> {
    for (index, request) in requests.iter().enumerate() {
        let collides = |other: &&PortRequest| {
            let hosts = [other.address.ip(), request.address.ip()];
            other.choice == request.choice && (hosts[0] == hosts[1] || hosts.iter().any(|host| host.is_unspecified()))
        };
        if let PortChoice::Fixed(port) = request.choice
            && let Some(other) = requests[..index].iter().find(collides)
        {
            let Purpose { listener, flag } = &request.purpose;
            let other = &other.purpose.listener;
            return Err(Error::Settings(format!(
                "port {port} is assigned to both {other} and {listener}; choose another with {flag} (0 = any free port)"
            )));
        }
    }
    // ORDER: reserve fixed ports first, so that a port chosen for one role is never a port that a later role requires.
    let mut order: Vec<_> = requests.iter().enumerate().collect();
    order.sort_by_key(|(_, request)| match request.choice {
        PortChoice::Fixed(_) => 0,
        PortChoice::Preferred(_) => 1,
        PortChoice::Any => 2,
    });
    let mut reserved = Vec::with_capacity(requests.len());
    for (index, PortRequest { address, choice, purpose }) in order {
        reserved.push((index, reserve(*address, *choice, purpose, rng)?));
    }
    reserved.sort_by_key(|(index, _)| *index);
    Ok(reserved.into_iter().map(|(_, port)| port).collect())
}

/// Reserves a port on the host of `address`.
///
/// # Errors
/// Returns [`Error::PortInUse`] if a fixed port is in use, and [`Error::Bind`] for any other failure.
fn reserve(
    mut address: SocketAddr,
    choice: PortChoice,
    purpose: &Purpose,
    rng: &dyn Rng,
) -> Result<(SocketAddr, Reservation), Error> {
    let fail = |address: SocketAddr, source| Error::Bind {
        address: address.to_string(),
        listener: purpose.listener.clone(),
        source,
    };
    match choice {
        PortChoice::Fixed(port) => {
            address.set_port(port);
            return match bind_and_claim(address, choice) {
                Ok(reservation) => Ok((address, reservation)),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    Err(Error::PortInUse { port, listener: purpose.listener.clone(), flag: purpose.flag })
                }
                Err(error) => Err(fail(address, error)),
            };
        }
        PortChoice::Preferred(port) => {
            address.set_port(port);
            if let Ok(reservation) = bind_and_claim(address, choice) {
                return Ok((address, reservation));
            }
        }
        PortChoice::Any => {}
    }
    let end = ephemeral_range_start().filter(|start| *start >= RANDOM_PORT_MIN + 2_000).unwrap_or(u16::MAX);
    for _ in 0..ATTEMPTS_MAX {
        let mut random = [0; 4];
        rng.fill(&mut random);
        address.set_port(RANDOM_PORT_MIN + (u32::from_le_bytes(random) % u32::from(end - RANDOM_PORT_MIN)) as u16);
        match bind_and_claim(address, PortChoice::Any) {
            Ok(reservation) => return Ok((address, reservation)),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            Err(error) => return Err(fail(address, error)),
        }
    }
    Err(fail(address, io::Error::new(io::ErrorKind::AddrInUse, "no free port found")))
}

/// Binds and claims `address`. Unless any port would do, the bind succeeds even if other sockets are bound to the
/// address, provided that none of them listens.
fn bind_and_claim(address: SocketAddr, choice: PortChoice) -> io::Result<Reservation> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(choice != PortChoice::Any)?;
    socket.bind(address)?;
    // Allow the role to bind the same address from now on.
    socket.set_reuseaddr(true)?;
    let claim = claim(address, if matches!(choice, PortChoice::Fixed(_)) { CLAIM_TIMEOUT } else { Duration::ZERO })?;
    Ok(Reservation { _socket: socket, _claim: claim })
}

/// Claims an address among all starting clusters in this network namespace. Fails with `AddrInUse` if another cluster
/// still has the claim after `timeout`.
fn claim(address: SocketAddr, timeout: Duration) -> io::Result<UnixDatagram> {
    let name = UnixAddress::from_abstract_name(format!("ozone-dev {address}"))?;
    let deadline = Instant::now() + timeout;
    loop {
        match UnixDatagram::bind_addr(&name) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                std::thread::sleep(timeout / 20);
            }
            outcome => return outcome,
        }
    }
}

/// Returns the first port of the kernel's ephemeral port range.
fn ephemeral_range_start() -> Option<u16> {
    std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use ozone_common::env::{SeededRng, SystemRng};

    use super::*;

    fn reserve_local(choice: PortChoice) -> Result<(SocketAddr, Reservation), Error> {
        let purpose = Purpose { listener: "the test".into(), flag: "--test-port" };
        reserve("127.0.0.1:0".parse().unwrap(), choice, &purpose, &SystemRng)
    }

    #[tokio::test]
    async fn only_the_role_can_bind_a_reserved_port() {
        let (address, reservation) = reserve_local(PortChoice::Any).unwrap();
        // Another search cannot get the port, either at random or as its preferred port.
        assert!(bind_and_claim(address, PortChoice::Any).is_err());
        let (other, _) = reserve_local(PortChoice::Preferred(address.port())).unwrap();
        assert_ne!(other.port(), address.port());
        // The role can listen on the reserved port, and keeps listening after the reservation is dropped.
        let role = TcpSocket::new_v4().unwrap();
        role.set_reuseaddr(true).unwrap();
        role.bind(address).unwrap();
        let listener = role.listen(8).unwrap();
        tokio::net::TcpStream::connect(address).await.unwrap();
        drop(reservation);
        tokio::net::TcpStream::connect(address).await.unwrap();
        // The port is now reported as in use.
        let error = reserve_local(PortChoice::Fixed(address.port())).err().unwrap().to_string();
        assert_eq!(
            error,
            format!(
                "port {} (the test) is in use; stop the process that uses it, or choose another with --test-port \
                 (0 = any free port)",
                address.port()
            )
        );
        drop(listener);
        reserve_local(PortChoice::Fixed(address.port())).unwrap();
        reserve_local(PortChoice::Preferred(1)).unwrap();
    }

    #[tokio::test]
    async fn closed_connections_do_not_block_a_preferred_port() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let _client = std::net::TcpStream::connect(address).unwrap();
        // The side that closes first keeps the port.
        drop(listener.accept().unwrap());
        drop(listener);
        assert_eq!(reserve_local(PortChoice::Preferred(address.port())).unwrap().0, address);
    }

    #[tokio::test]
    async fn chooses_ports_below_the_ephemeral_range() {
        let start = ephemeral_range_start().unwrap();
        let reservations: Vec<_> = (0..50).map(|_| reserve_local(PortChoice::Any).unwrap()).collect();
        let mut ports: Vec<u16> = reservations.iter().map(|(address, _)| address.port()).collect();
        ports.sort_unstable();
        ports.dedup();
        assert_eq!(ports.len(), 50, "no port may be reserved twice");
        assert!(
            start < RANDOM_PORT_MIN + 2_000 || ports.iter().all(|port| (RANDOM_PORT_MIN..start).contains(port)),
            "{ports:?}"
        );
    }

    fn request(listener: &str, choice: PortChoice) -> PortRequest {
        let purpose = Purpose { listener: listener.into(), flag: "--test-port" };
        PortRequest { address: "127.0.0.1:0".parse().unwrap(), choice, purpose }
    }

    #[tokio::test]
    async fn fixed_ports_take_precedence_over_chosen_ports() {
        // The port that this seed draws first is also preferred by one role and required by another.
        let seed = u64::from(std::process::id());
        let port = reserve_all(&[request("probe", PortChoice::Any)], &SeededRng::new(seed)).unwrap()[0].0.port();
        let choices = [PortChoice::Any, PortChoice::Preferred(port), PortChoice::Fixed(port)];
        let reserved = reserve_all(&choices.map(|choice| request("a role", choice)), &SeededRng::new(seed)).unwrap();
        let ports: Vec<u16> = reserved.iter().map(|(address, _)| address.port()).collect();
        assert!(ports[2] == port && ports[0] != port && ports[1] != port && ports[0] != ports[1], "{ports:?}");
    }

    #[tokio::test]
    async fn rejects_the_same_fixed_port_twice() {
        let requests = ["the OM", "datanode 2"].map(|listener| request(listener, PortChoice::Fixed(12_345)));
        let error = reserve_all(&requests, &SystemRng).err().unwrap().to_string();
        assert!(error.contains("port 12345 is assigned to both the OM and datanode 2"), "{error}");
    }

    #[tokio::test]
    async fn port_reserved_by_another_cluster_is_in_use() {
        let (address, _reservation) = reserve_local(PortChoice::Any).unwrap();
        assert!(matches!(reserve_local(PortChoice::Fixed(address.port())), Err(Error::PortInUse { .. })));
    }
}
