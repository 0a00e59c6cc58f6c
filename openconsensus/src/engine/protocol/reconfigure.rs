//! Changes of timeouts and limits at run time.

use std::time::Instant;

use crate::config::ValidConfig;
use crate::engine::timer::Timer;
use crate::engine::{Engine, Role};
use crate::types::TypeConfig;

impl<C: TypeConfig> Engine<C> {
    pub(super) fn on_reconfigure(&mut self, now: Instant, config: ValidConfig) {
        let checked = self.config.change(config.clone().into());
        assert!(checked.is_ok(), "a configuration that was not made with ValidConfig::change: {checked:?}");
        let timeouts = |config: &ValidConfig| {
            (config.election_timeout_ms, config.election_timeout_ms_max(), config.heartbeat_interval_ms())
        };
        let keeps_timeouts = timeouts(&self.config) == timeouts(&config);
        self.config = config;
        // Repeated changes of a limit must not postpone an election.
        if keeps_timeouts {
            return;
        }
        // The timers were set from the old timeouts, and may be too far in the future.
        if let Role::Leader(leader) = &mut self.role {
            // Contact times reflect the old heartbeat interval, and could look like a lost quorum under the
            // new timeout.
            leader.since = now;
            self.timers.set(Timer::Tick, now);
        } else {
            self.restart_election_timer(now);
        }
    }
}
