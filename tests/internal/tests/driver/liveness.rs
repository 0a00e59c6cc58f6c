//! A group on a `Host` must be as live as a standalone group. These tests run complete nodes in virtual time,
//! through the public API.

mod addition;
mod any_clocks;
mod bursts;
mod cancellation;
mod catch_up;
mod differential;
mod draining;
mod fleet;
mod founders;
mod group_commit;
mod host_calls;
mod hung_calls;
mod identity;
mod isolation;
mod lifecycle;
mod log_time;
mod one_history;
mod oracle;
mod overload;
mod placement;
mod priority;
mod quiescence;
mod removal;
mod sharing;
mod slow_elections;
mod slow_leader;
mod succession;
mod survivors;
mod useful_work;
