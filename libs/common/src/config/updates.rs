//! Delivers reloaded settings to a running role.

use std::fmt;
use std::sync::Arc;

use tokio::sync::watch;

/// Receives the settings of each reload. The default value never receives any.
///
/// It is a field of the settings that it updates, but is not itself a setting, so all values compare as equal.
pub struct Updates<T>(Option<watch::Receiver<Option<Arc<T>>>>);

/// Sends reloaded settings to every clone of one [`Updates`].
pub struct UpdateSender<T>(watch::Sender<Option<Arc<T>>>);

impl<T> UpdateSender<T> {
    /// Publishes validated settings. A receiver that is slow sees only the latest ones.
    pub fn send(&self, settings: T) {
        self.0.send_replace(Some(Arc::new(settings)));
    }
}

impl<T: Send + Sync + 'static> Updates<T> {
    /// Creates a connected sender and receiver.
    pub fn channel() -> (UpdateSender<T>, Self) {
        let (sender, receiver) = watch::channel(None);
        (UpdateSender(sender), Self(Some(receiver)))
    }

    /// Returns the settings of the latest reload, or `None` if there has been none.
    pub fn latest(&self) -> Option<Arc<T>> {
        self.0.as_ref()?.borrow().clone()
    }

    /// Waits for settings that this receiver has not returned yet. Returns `None` if no more can arrive. Cancel-safe.
    pub async fn next(&mut self) -> Option<Arc<T>> {
        let receiver = self.0.as_mut()?;
        receiver.changed().await.ok()?;
        receiver.borrow_and_update().clone()
    }

    /// Calls `apply` after each reload, until no more can arrive.
    pub async fn for_each(mut self, mut apply: impl FnMut(&T)) {
        while let Some(settings) = self.next().await {
            apply(&settings);
        }
    }

    /// Returns a receiver of the part of the settings that `select` returns. Must be called within a Tokio runtime.
    pub fn map<U: Send + Sync + 'static>(&self, select: impl Fn(&T) -> U + Send + 'static) -> Updates<U> {
        if self.0.is_none() {
            return Updates::default();
        }
        let (sender, mapped) = Updates::channel();
        // The task ends when the original sender is dropped.
        tokio::spawn(self.clone().for_each(move |settings| sender.send(select(settings))));
        mapped
    }
}

impl<T> Default for Updates<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> Clone for Updates<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> PartialEq for Updates<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<T> fmt::Debug for Updates<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Updates")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_late_receiver_gets_the_latest_settings_and_ends_with_the_sender() {
        let (sender, updates) = Updates::<u32>::channel();
        assert_eq!(updates.latest(), None);
        sender.send(1);
        sender.send(2);
        let mut doubled = updates.map(|number| 2 * number);
        assert_eq!(doubled.next().await.as_deref(), Some(&4));
        drop(sender);
        assert_eq!(doubled.next().await, None);
        assert_eq!(doubled.latest().as_deref(), Some(&4));
        assert_eq!(Updates::<u32>::default().next().await, None);
    }
}
