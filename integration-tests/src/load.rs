//! Runs the load checker (`clients/load_checker.py`) against a cluster.

use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::clients::{python, run};
use crate::cluster::Cluster;
use crate::wait::wait_until;

/// A running load generator with 16 threads.
pub struct Load {
    child: Child,
    acks: Arc<AtomicU64>,
    ended: Arc<AtomicBool>,
    reader: JoinHandle<String>,
}

impl Load {
    /// Returns the path of the file in which the checker keeps its state between rounds.
    pub fn state_path(cluster: &Cluster, bucket: &str) -> PathBuf {
        cluster.scratch().join(format!("{bucket}.state"))
    }

    fn command(cluster: &Cluster, bucket: &str, verb: &str) -> Command {
        let mut command = python(cluster, "load_checker.py");
        command.arg(verb).arg("--state").arg(Self::state_path(cluster, bucket)).args(["--bucket", bucket]);
        command
    }

    /// Starts the load. If `strict` is set, a failed request fails the test. No request is retried.
    ///
    /// # Panics
    /// If the checker fails to start.
    pub fn start(cluster: &Cluster, bucket: &str, seed: u64, strict: bool) -> Self {
        let mut command = Self::command(cluster, bucket, "run");
        command.args(["--seed", &seed.to_string()]);
        if strict {
            command.arg("--strict");
        }
        Self::spawn(command)
    }

    /// Starts a client that generates load until its stdin closes, and that reports progress in the load checker's
    /// format.
    ///
    /// # Panics
    /// If the client fails to start.
    pub fn spawn(mut command: Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("failed to run Python");
        let lines = BufReader::new(child.stdout.take().expect("stdout should be piped"));
        let (acks, ended) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (reader_acks, reader_ended) = (acks.clone(), ended.clone());
        let reader = std::thread::spawn(move || {
            let mut last = String::new();
            for line in lines.lines().map_while(Result::ok) {
                match line.strip_prefix("acks ").and_then(|n| n.parse().ok()) {
                    Some(n) => reader_acks.store(n, Ordering::Relaxed),
                    None => last = line,
                }
            }
            reader_ended.store(true, Ordering::Relaxed);
            last
        });
        Self { child, acks, ended, reader }
    }

    /// Writes a line to the client's stdin.
    pub fn send_line(&mut self, line: &str) {
        let stdin = self.child.stdin.as_mut().expect("stdin should be open until the load ends");
        // If the client has already exited, `finish` reports the reason.
        let _ = writeln!(stdin, "{line}").and_then(|()| stdin.flush());
    }

    /// Returns the number of changes acknowledged so far.
    pub fn acks(&self) -> u64 {
        self.acks.load(Ordering::Relaxed)
    }

    /// Returns whether the client has exited early, which means that it found an error.
    pub fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Relaxed)
    }

    /// Waits until `count` more changes are acknowledged, or until the client exits.
    ///
    /// # Panics
    /// If that takes more than two minutes.
    pub fn wait_for_acks(&self, count: u64) {
        let target = self.acks() + count;
        wait_until(Duration::from_secs(120), &format!("{target} changes are acknowledged"), || {
            // If the client exited, `finish` shows the error from its stderr.
            (self.acks() >= target || self.ended.load(Ordering::Relaxed)).then_some(())
        });
    }

    /// Stops the load and returns its summary.
    ///
    /// # Panics
    /// If the client found an error. The message includes its stderr.
    pub fn finish(mut self) -> String {
        drop(self.child.stdin.take());
        let output = self.child.wait_with_output().expect("failed to wait for the load generator");
        let summary = self.reader.join().expect("the reader thread panicked");
        assert!(output.status.success(), "the load generator failed: {}", String::from_utf8_lossy(&output.stderr));
        summary
    }

    /// Reads back every object, compares it with the checker's state, and returns the summary.
    ///
    /// # Panics
    /// If any object has unexpected content. The message lists all such objects.
    pub fn verify(cluster: &Cluster, bucket: &str) -> String {
        run(&mut Self::command(cluster, bucket, "verify")).trim().to_owned()
    }
}
