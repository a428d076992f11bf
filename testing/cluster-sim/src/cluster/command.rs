//! A short-lived process whose result the director awaits, such as an admin's command.

use std::time::Duration;

use ozone_sim_os::{Host, Process};
use tokio::sync::oneshot;
use tokio::time::timeout;

/// How often the director checks whether the process was killed. A killed thread does not drop its sender.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A running command.
pub struct Command<T> {
    pub process: Process,
    result: oneshot::Receiver<T>,
}

impl<T: Send + 'static> Command<T> {
    /// Runs `main` in a process on `host`, which is powered on if necessary.
    pub fn spawn(host: Host, name: &str, main: impl AsyncFnOnce() -> T + Send + 'static) -> Self {
        let (sender, result) = oneshot::channel();
        let process = super::spawn_process(host, name, async move || {
            if sender.send(main().await).is_err() {
                tracing::info!("the director no longer waits for this command");
            }
        });
        Self { process, result }
    }

    /// Returns the command's result, or `None` if its process was killed.
    pub async fn wait(mut self) -> Option<T> {
        while self.process.is_alive() {
            if let Ok(result) = timeout(POLL_INTERVAL, &mut self.result).await {
                return result.ok();
            }
        }
        self.result.try_recv().ok()
    }
}
