//! Repeated crashes on real files: a process is killed, restarts on what the page cache holds, writes, and
//! then loses power.
//!
//! A [`Scenario`] runs on the supplied disk, which records a crash point before each fsync. Unlike the
//! suites, a scenario covers a log and a state together, their creation, and directory entries that reach the
//! disk in any order.
//!
//! `POWER_LOSS_SEED` changes the sample of crash points. `POWER_LOSS_EFFORT=points` kills the first process
//! at every point, and `POWER_LOSS_EFFORT=pairs` also cuts the power of the second one at every point.

#![cfg(all(target_os = "linux", target_env = "gnu", target_pointer_width = "64"))]

mod conformance;
mod directories;
mod explore;
mod file_snapshots;
mod lost_files;
mod node;
mod plain_file;
mod recording;
mod self_test;
mod stores;

use explore::{Effort, Scenario, assert_survives, ensure, explore, temporary};
use recording::{Acknowledged, acknowledge};

openconsensus_tests::intercept_io!();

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
