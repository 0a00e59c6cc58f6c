//! The end of the core loop: what is still said, and everybody is answered.

use crate::engine::Input;
use crate::network::RaftNetwork;
use crate::runtime::AsyncRuntime;
use crate::type_config::TypeConfig;

use super::super::answers::Pending;
use super::Core;

impl<C, R, N> Core<C, R, N>
where
    C: TypeConfig,
    R: AsyncRuntime,
    N: RaftNetwork<C>,
{
    /// A write to the log has failed: the engine names a successor, answers everybody and falls silent.
    pub(in crate::driver) fn storage_failed(&mut self) {
        let now = self.runtime.now();
        self.engine.step(now, Input::StorageFailed);
        self.carry_out(now);
    }

    /// Answers everybody who still waits. Nothing may be asked of the core afterwards.
    ///
    /// `has_panicked` tells that the core was interrupted in the middle of a turn.
    pub(in crate::driver) fn finish(&mut self, has_panicked: bool) {
        self.presence = None;
        self.queues.apply.close();
        self.queues.catch_up.close();
        self.cancels.clear();
        if !has_panicked {
            let now = self.runtime.now();
            self.publisher.hasten(now);
            self.publish(now, true);
        }
        self.requests.end();
        // Dropping those who wait for entries tells them that the outcome is unknown.
        self.pending = Pending::new();
        (self.taken, self.readers) = Default::default();
        self.shared.end();
    }
}

/// An executor may drop the core task before its end. Whoever still waits is answered all the same.
impl<C: TypeConfig, R, N> Drop for Core<C, R, N> {
    fn drop(&mut self) {
        self.shared.end();
    }
}
