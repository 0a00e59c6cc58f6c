//! Repeated crashes on real files: a process is killed, restarts on what the page cache holds, writes, and then loses
//! power.
//!
//! A [`Scenario`] runs in a child process that stops before each fsync. A `Tree` tracks what is durable at each of these crash points,
//! and rebuilds the directory as a kill or a power loss leaves it.
//!
//! `POWER_LOSS_SEED` changes the sample of crash points. `POWER_LOSS_EFFORT=points` kills the first process at every point, and
//! `POWER_LOSS_EFFORT=pairs` also cuts the power of the second one at every point.

#![cfg(target_os = "linux")]

mod directories;
mod explore;
mod file_snapshots;
mod lost_files;
mod node;
mod process;
mod self_test;
mod stores;

use explore::{Effort, Scenario, assert_survives, ensure, explore, temporary};
use process::{Acknowledged, acknowledge};

/// Declares the tests of a scenario.
macro_rules! scenario_tests {
    ($name:ident, $scenario:ty) => {
        mod $name {
            use super::*;
            use crate::{Effort, assert_survives};

            #[test]
            fn survives_kill_then_power_loss() {
                assert_survives::<$scenario>(Effort::Sample);
            }

            #[test]
            #[ignore = "needs a long run"]
            fn survives_kill_at_each_site_then_power_loss() {
                assert_survives::<$scenario>(Effort::EachSite);
            }
        }
    };
}
use scenario_tests;
