//! Tests how the calls of one connection are run, with made-up calls and a stream in memory.

use std::cell::Cell;
use std::time::Duration;

use futures::{FutureExt, stream};
use tokio::io::{AsyncReadExt, DuplexStream, duplex};
use tokio::sync::oneshot;

use super::*;

const NO_TIMEOUT: Duration = Duration::from_secs(3600);

/// Returns the client's end and the sender of a connection that buffers `capacity` bytes.
fn connection(capacity: usize, stall_timeout: Duration) -> (DuplexStream, Sender<DuplexStream>) {
    let (client, server) = duplex(capacity);
    (client, Sender::new(server, stall_timeout))
}

async fn read_all(mut client: DuplexStream) -> Vec<u8> {
    let mut received = Vec::new();
    client.read_to_end(&mut received).await.unwrap();
    received
}

#[tokio::test]
async fn responses_of_any_size_arrive_whole_while_later_calls_interrupt_their_write() {
    let response = |n: usize| Bytes::from(vec![n as u8; [1, 100, 9_000, 40_000][n % 4]]);
    let calls = stream::iter(0..600).then(async |n| {
        tokio::task::yield_now().await;
        Ok(std::future::ready(response(n)))
    });
    let (client, sender) = connection(1_000, NO_TIMEOUT);
    let (outcome, received) = tokio::join!(run_calls(calls, sender), read_all(client));
    outcome.unwrap();
    assert!(received == (0..600).flat_map(response).collect::<Vec<u8>>());
}

#[tokio::test]
async fn running_call_is_answered_after_a_fatal_error_and_nothing_more_is_read() {
    let (finish, finished) = oneshot::channel();
    let calls = stream::iter([
        Ok(finished.map(Result::unwrap).boxed()),
        Err(Closing::With("fatal".into())),
        Ok(async { Bytes::from("unread") }.boxed()),
    ]);
    let (mut client, sender) = connection(100, NO_TIMEOUT);
    let reading = async {
        let mut first = [0; 5];
        client.read_exact(&mut first).await.unwrap();
        finish.send(Bytes::from("late")).unwrap();
        (first, read_all(client).await)
    };
    let (outcome, received) = tokio::join!(run_calls(calls, sender), reading);
    outcome.unwrap();
    assert_eq!(received, (*b"fatal", b"late".to_vec()));
}

#[tokio::test]
async fn client_that_reads_nothing_gets_the_maximum_of_calls_and_is_disconnected() {
    let finished = Cell::new(0);
    let call = async || {
        finished.set(finished.get() + 1);
        Bytes::from("response")
    };
    let (_client, sender) = connection(1, Duration::from_millis(20));
    let error = run_calls(stream::repeat_with(|| Ok(call())), sender).await.unwrap_err();
    assert_eq!((error.kind(), finished.get()), (io::ErrorKind::TimedOut, CALLS_MAX));
}

/// A retry on another connection waits for the first attempt, so a blocked response must not suspend that attempt.
#[tokio::test]
async fn call_finishes_while_a_response_is_blocked_and_after_the_connection_breaks() {
    for is_broken in [false, true] {
        let ((resume, resumed), (finish, finished)) = (oneshot::channel(), oneshot::channel());
        let slow = async move {
            resumed.await.unwrap();
            finish.send(()).unwrap();
            Bytes::from("slow")
        };
        let calls = stream::iter([Ok(slow.boxed()), Ok(async { Bytes::from("fast") }.boxed())]);
        let (client, sender) = connection(1, NO_TIMEOUT);
        let client = (!is_broken).then_some(client);
        let mut serving = pin!(run_calls(calls, sender));
        assert!(futures::poll!(&mut serving).is_pending());
        resume.send(()).unwrap();
        let waiting = async {
            finished.await.unwrap();
            drop(client);
        };
        assert_eq!(tokio::join!(serving, waiting).0.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}
