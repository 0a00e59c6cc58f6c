//! `Fault`: stops a store that has found a corrupt page or an undecodable row.

use std::io;

use tokio::sync::watch;

/// The first error after which a store must not be used. Clones share it.
#[derive(Clone, Default)]
pub(super) struct Fault(watch::Sender<Option<(io::ErrorKind, String)>>);

impl Fault {
    /// Records `error` if it reports corrupt or undecodable data.
    pub(super) fn report(&self, error: &io::Error) {
        if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::Unsupported) {
            self.0.send_modify(|first| {
                first.get_or_insert_with(|| (error.kind(), error.to_string()));
            });
        }
    }

    pub(super) fn check(&self) -> io::Result<()> {
        self.0.borrow().clone().map_or(Ok(()), |(kind, message)| Err(io::Error::new(kind, message)))
    }

    pub(super) async fn wait(&self) -> io::Error {
        let mut changes = self.0.subscribe();
        loop {
            if let Err(error) = self.check() {
                return error;
            }
            // Cannot fail: `self` is a sender.
            let _ = changes.changed().await;
        }
    }
}
