use std::cell::RefCell;
use std::collections::{BTreeSet, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, sleep};
use std::time::{Duration, Instant, UNIX_EPOCH};

use ozone_sim_os::{EPOCH, Error, Host, now, statistics};

use crate::{block_on, host, simulate, try_simulate};

const HOUR: Duration = Duration::from_secs(3600);
const SECOND: Duration = Duration::from_secs(1);

#[test]
fn every_kind_of_timeout_uses_simulated_time() {
    simulate(1, || {
        let started = Instant::now();
        sleep(HOUR);
        let (_sender, receiver) = mpsc::channel::<()>();
        assert!(receiver.recv_timeout(HOUR).is_err());
        assert!(parking_lot::Condvar::new().wait_for(&mut parking_lot::Mutex::new(()).lock(), HOUR).timed_out());
        block_on(async {
            tokio::time::sleep(HOUR).await;
            tokio::task::spawn_blocking(|| sleep(HOUR)).await.unwrap();
        });
        assert_eq!(started.elapsed().as_secs(), 5 * 3600);
        assert_eq!(now().as_secs(), 5 * 3600);
    });
}

#[test]
fn each_host_has_its_own_clocks() {
    simulate(1, || {
        let other = host(2);
        sleep(HOUR);
        other.power_off();
        other.set_clock_error_ms(-60_000);
        let (sender, receiver) = mpsc::channel();
        other.spawn("clock", move || sender.send(UNIX_EPOCH.elapsed().unwrap()).unwrap()).unwrap();
        assert_eq!((receiver.recv().unwrap() - EPOCH).as_secs(), 3540);
        assert_eq!((Host::current().uptime() - other.uptime()).as_secs(), 3600);
    });
}

#[test]
fn threads_have_their_own_variables_and_destroy_them() {
    thread_local!(static SENDER: RefCell<Option<mpsc::Sender<()>>> = const { RefCell::new(None) });
    simulate(1, || {
        let (sender, receiver) = mpsc::channel();
        let thread = thread::spawn(|| {
            SENDER.set(Some(sender));
            sleep(HOUR);
            thread::current().id()
        });
        sleep(SECOND);
        assert!(SENDER.with_borrow(Option::is_none));
        assert_eq!(receiver.recv(), Err(mpsc::RecvError));
        assert_ne!(thread.join().unwrap(), thread::current().id());
    });
}

#[test]
fn only_the_seed_decides_the_schedule_and_the_random_numbers() {
    let run = |seed| {
        simulate(seed, || {
            let order = Arc::new(parking_lot::Mutex::new(Vec::new()));
            let contend = |number| {
                let order = order.clone();
                thread::spawn(move || {
                    for _ in 0..20 {
                        let mut order = order.lock();
                        sleep(Duration::from_millis(1));
                        order.push(number);
                    }
                })
            };
            (0..12).map(contend).collect::<Vec<_>>().into_iter().for_each(|thread| thread.join().unwrap());
            let hashed: Vec<_> = (0..20).collect::<HashSet<_>>().into_iter().collect();
            (order.lock().clone(), hashed, statistics().trace)
        })
    };
    let runs: Vec<_> = (0..5).map(run).collect();
    assert_eq!(runs, (0..5).map(run).collect::<Vec<_>>());
    assert_eq!(runs.iter().map(|run| &run.0).collect::<BTreeSet<_>>().len(), 5);
    assert_eq!(runs.iter().map(|run| &run.1).collect::<BTreeSet<_>>().len(), 5);
}

#[test]
fn process_stops_while_it_is_paused_and_after_it_is_killed() {
    simulate(1, || {
        let ticks = Arc::new(AtomicU64::new(0));
        let counter = ticks.clone();
        let tick = move || {
            loop {
                sleep(SECOND);
                counter.fetch_add(1, Ordering::Relaxed);
            }
        };
        let process = host(2).spawn("ticker", || thread::spawn(tick).join().unwrap()).unwrap();
        let ticks_in_a_while = || {
            sleep(Duration::from_millis(10_500));
            ticks.swap(0, Ordering::Relaxed)
        };
        assert_eq!(ticks_in_a_while(), 10);
        process.pause();
        assert_eq!(ticks_in_a_while(), 0);
        process.resume();
        assert_eq!(ticks_in_a_while(), 11);
        process.kill();
        assert_eq!(ticks_in_a_while(), 0);
        assert!(!process.is_alive());
    });
}

#[test]
fn waking_a_task_of_a_killed_process_has_no_effect() {
    simulate(1, || {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let process = crate::spawn(host(2), async { receiver.await.unwrap() });
        sleep(SECOND);
        process.kill();
        sender.send(()).unwrap();
        sleep(SECOND);
        assert!(!process.is_alive());
    });
}

#[test]
fn process_ends_with_its_main_function() {
    simulate(1, || {
        let host = host(2);
        let returned = host.spawn("returns", || drop(thread::spawn(|| sleep(HOUR)))).unwrap();
        let panicked = host.spawn("panics", || panic!("expected by the test")).unwrap();
        sleep(SECOND);
        assert!(!returned.is_alive() && !panicked.is_alive());
    });
}

#[test]
fn deadlock_and_panic_end_the_simulation() {
    assert!(matches!(try_simulate(1, thread::park), Err(Error::Deadlock)));
    assert!(matches!(try_simulate(1, || panic!("expected by the test")), Err(Error::Panicked)));
}
