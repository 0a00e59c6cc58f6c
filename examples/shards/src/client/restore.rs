//! `Restore`: writes pairs that no client sees until all are written.

use openconsensus::AsyncRuntime;

use super::{Client, Error, rejection_error};
use crate::command::{Answer, Command};
use crate::protocol::Transport;
use crate::region::Key;
use crate::versions::Value;

/// A restore in progress. Until a restore [finishes](Self::finish), every region rejects the reads and writes
/// of other clients.
#[derive(Debug)]
pub struct Restore<R, T>(Client<R, T>);

impl<R: AsyncRuntime, T: Transport> Restore<R, T> {
    /// Begins a restore, also after one that has not finished.
    ///
    /// # Errors
    ///
    /// A request failed. Some regions may be restoring.
    pub async fn begin(client: Client<R, T>) -> Result<Self, Error> {
        let restore = Self(Client { is_restore: true, ..client });
        restore.set_restoring(true).await?;
        Ok(restore)
    }

    /// Writes pairs.
    ///
    /// # Errors
    ///
    /// As for [`Client::put_all`].
    pub async fn put_all(&self, pairs: Vec<(Key, Value)>) -> Result<(), Error> {
        self.0.put_all(pairs.into_iter().map(|(key, value)| (key, Some(value))).collect()).await
    }

    /// Lets the regions serve.
    ///
    /// # Errors
    ///
    /// A request failed. Some regions may still be restoring.
    pub async fn finish(self) -> Result<(), Error> {
        self.set_restoring(false).await
    }

    async fn set_restoring(&self, is_restoring: bool) -> Result<(), Error> {
        let mut key = Key::new();
        loop {
            let command = || Command::Restoring { key: key.clone(), is_restoring };
            let Answer::Region(region) = self.0.change(&key, command).await?.map_err(rejection_error)? else {
                return Err(Error::Unknown);
            };
            if region.end.is_empty() {
                return Ok(());
            }
            key = region.end;
        }
    }
}
