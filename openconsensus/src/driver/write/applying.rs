//! Keeps the responders of a call of `apply` within the worker's reach, because the call may block for good.

use std::sync::Mutex;

use crate::sync::lock;
use crate::types::TypeConfig;

use super::responders::Responders;

#[derive(Default)]
pub(crate) struct Applying<C: TypeConfig>(Mutex<Responders<C>>);

/// Returns the responders to their owner when dropped, unless they were abandoned.
pub(crate) struct Loan<'a, C: TypeConfig>(&'a Applying<C>, &'a mut Responders<C>);

impl<C: TypeConfig> Applying<C> {
    #[inline]
    pub(crate) fn borrow<'a>(&'a self, responders: &'a mut Responders<C>) -> Option<Loan<'a, C>> {
        if responders.is_empty() {
            return None;
        }
        std::mem::swap(&mut *lock(&self.0), responders);
        Some(Loan(self, responders))
    }

    /// Fails the writes as `Unknown`.
    pub(crate) fn abandon(&self) {
        // They wake their callers, which must not happen under the lock.
        let responders = std::mem::take(&mut *lock(&self.0));
        drop(responders);
    }
}

impl<C: TypeConfig> Drop for Loan<'_, C> {
    #[inline]
    fn drop(&mut self) {
        std::mem::swap(&mut *lock(&self.0.0), self.1);
    }
}
