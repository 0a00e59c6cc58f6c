//! Deprecated methods, kept for compatibility.

use crate::error::ReadError;
use crate::types::{Index, TypeConfig};

use super::{Freshness, Raft};

impl<C: TypeConfig> Raft<C> {
    /// A lease read.
    ///
    /// # Errors
    ///
    /// As for [`read_with`](Self::read_with).
    #[doc(hidden)]
    #[deprecated(note = "use `read_with(Freshness::LatestByLease)`")]
    pub async fn read_by_lease(&self) -> Result<Index, ReadError<C>> {
        self.read_with(Freshness::LatestByLease).await
    }
}
