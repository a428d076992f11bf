use std::io::ErrorKind;
use std::time::Duration;

use ozone_sim_os::net::{self, Link};
use ozone_sim_os::{Host, Process, now};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use crate::{block_on, host, simulate, spawn};

const SERVER: &str = "10.0.0.2:7";
const SECOND: Duration = Duration::from_secs(1);

async fn start_echo(host: Host) -> Process {
    let process = spawn(host, async {
        let listener = TcpListener::bind("0.0.0.0:7").await.unwrap();
        loop {
            let (mut reader, mut writer) = listener.accept().await.unwrap().0.into_split();
            tokio::spawn(async move { tokio::io::copy(&mut reader, &mut writer).await });
        }
    });
    sleep(SECOND).await;
    process
}

/// Runs `test` with an echo server and a connection to it.
fn with_echo<F: Future<Output = ()>>(seed: u64, test: impl FnOnce(Process, TcpStream) -> F + Send + 'static) {
    simulate(seed, || {
        block_on(async {
            let server = start_echo(host(2)).await;
            let mut stream = TcpStream::connect(SERVER).await.unwrap();
            ping(&mut stream).await.unwrap();
            test(server, stream).await;
        })
    });
}

async fn ping(stream: &mut TcpStream) -> Result<(), ErrorKind> {
    stream.write_u8(7).await.map_err(|error| error.kind())?;
    assert_eq!(stream.read_u8().await.map_err(|error| error.kind())?, 7);
    Ok(())
}

#[test]
fn bytes_arrive_complete_and_in_order_despite_loss() {
    for seed in 0..5 {
        with_echo(seed, |server, stream| async move {
            let lossy = Link { loss: 0.1, jitter: Duration::from_millis(20), ..Link::LAN };
            net::set_link(Host::current(), server.host(), lossy);
            let sent: Vec<u8> = (0..=250).collect::<Vec<u8>>().repeat(24_000);
            let (mut reader, mut writer) = stream.into_split();
            let mut received = Vec::new();
            let write = async {
                writer.write_all(&sent).await?;
                writer.shutdown().await
            };
            tokio::try_join!(write, reader.read_to_end(&mut received)).unwrap();
            assert!(received == sent);
        });
    }
}

#[test]
fn writer_waits_for_a_paused_reader() {
    with_echo(1, |server, mut stream| async move {
        server.pause();
        assert!(timeout(60 * SECOND, stream.write_all(&vec![0; 3 << 20])).await.is_err());
        server.resume();
        stream.read_exact(&mut vec![0; 2 << 20]).await.unwrap();
    });
}

#[test]
fn killed_process_closes_its_sockets() {
    with_echo(1, |server, mut stream| async move {
        server.kill();
        assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
        assert_eq!(TcpStream::connect(SERVER).await.unwrap_err().kind(), ErrorKind::ConnectionRefused);
        assert!(now() < 2 * SECOND);
    });
}

#[test]
fn host_without_power_is_silent_and_resets_connections_after_it_boots() {
    with_echo(1, |server, mut stream| async move {
        server.host().power_off();
        assert!(timeout(10 * SECOND, ping(&mut stream)).await.is_err());
        assert_eq!(TcpStream::connect(SERVER).await.unwrap_err().kind(), ErrorKind::TimedOut);
        start_echo(server.host()).await;
        assert_eq!(ping(&mut stream).await, Err(ErrorKind::ConnectionReset));
    });
}

#[test]
fn connection_survives_a_short_cut_in_either_direction_but_not_a_long_one() {
    with_echo(1, |server, mut stream| async move {
        for (from, to) in [(Host::current(), server.host()), (server.host(), Host::current())] {
            net::set_link(from, to, Link::CUT);
            assert!(timeout(30 * SECOND, ping(&mut stream)).await.is_err());
            net::heal();
            assert_eq!(stream.read_u8().await.unwrap(), 7);
        }
        net::set_link(Host::current(), server.host(), Link::CUT);
        let cut = now();
        assert_eq!(ping(&mut stream).await, Err(ErrorKind::TimedOut));
        assert_eq!((now() - cut).as_secs() / 60, 15);
    });
}

#[test]
fn keep_alive_ends_an_idle_connection_to_a_lost_host() {
    with_echo(1, |server, mut stream| async move {
        let probes = TcpKeepalive::new().with_time(60 * SECOND).with_interval(10 * SECOND).with_retries(6);
        SockRef::from(&stream).set_tcp_keepalive(&probes).unwrap();
        sleep(601 * SECOND).await;
        server.host().power_off();
        let error = timeout(121 * SECOND, stream.read_u8()).await.unwrap().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
    });
}

#[test]
fn firewall_resets_connections() {
    with_echo(1, |server, mut stream| async move {
        assert_eq!(net::reset_connections(server.host(), Host::current()), 1);
        assert_eq!(ping(&mut stream).await, Err(ErrorKind::ConnectionReset));
    });
}

#[test]
fn only_simulated_hosts_are_reachable() {
    with_echo(1, |_, _| async {
        assert_eq!(TcpStream::connect("10.0.0.9:7").await.unwrap_err().kind(), ErrorKind::HostUnreachable);
        assert!(tokio::net::lookup_host("localhost:7").await.is_err());
        assert_eq!(TcpListener::bind(SERVER).await.unwrap_err().kind(), ErrorKind::AddrNotAvailable);
    });
}
