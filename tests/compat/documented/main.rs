//! The programs that the manual of `0fd09305` shows. They are type-checked and never run.
//!
//! The files under `0fd09305` are copies from that release. If one stops compiling, fix the library, and do
//! not edit the copy.

#![allow(warnings, clippy::all, clippy::use_self, clippy::pedantic, reason = "frozen copies")]

// The programs import their libraries by these names.
extern crate self as http_cluster;
extern crate self as sqlite_cluster;

#[path = "0fd09305/guide/add_voter.rs"]
mod add_voter;
#[path = "0fd09305/guide/groups.rs"]
mod groups;
#[path = "0fd09305/guide/groups_own_engine.rs"]
mod groups_own_engine;
#[path = "0fd09305/http/src/main.rs"]
mod http_main;
#[path = "0fd09305/guide/leader_job.rs"]
mod leader_job;
#[path = "0fd09305/readme.rs"]
mod readme;
#[path = "0fd09305/guide/readmit.rs"]
mod readmit;
#[path = "0fd09305/service.rs"]
mod service;
#[path = "0fd09305/sqlite/src/lib.rs"]
mod sqlite;
#[path = "0fd09305/sqlite/src/upgrade.rs"]
mod sqlite_main;
#[path = "0fd09305/guide/state_machine.rs"]
mod state_machine;
#[path = "0fd09305/guide/supplied_parts.rs"]
mod supplied_parts;
#[path = "0fd09305/guide/testing.rs"]
mod testing;
#[path = "0fd09305/guide/upgrades.rs"]
mod upgrades;
#[path = "0fd09305/guide/zones.rs"]
mod zones;

// The SQLite example expects its private modules in the root of the crate.
#[path = "0fd09305/sqlite/src/database.rs"]
mod database;
#[path = "0fd09305/sqlite/src/view.rs"]
mod view;

pub use sqlite::http::{Http, serve};
pub use sqlite::{App, Codec, Put, http, log, state};

mod tutorial_tests {
    include!("0fd09305/sqlite/tests/main.rs");

    // The other tests import these from the root of the crate, where the listing's private items are not
    // visible.
    pub(crate) mod shared {
        use super::*;

        pub(crate) const KEYS: u64 = super::KEYS;
        pub(crate) struct Parts;

        impl Samples<App> for Parts {
            fn command(&self, number: u64, bytes: usize) -> Put {
                super::Parts.command(number, bytes)
            }

            fn node_id(&self, number: u64) -> u64 {
                super::Parts.node_id(number)
            }

            fn node(&self, number: u64) -> String {
                super::Parts.node(number)
            }
        }
    }
}

use tutorial_tests::shared::{KEYS, Parts};

#[path = "0fd09305/sqlite/tests/http.rs"]
mod test_http;
#[path = "0fd09305/sqlite/tests/log.rs"]
mod test_log;
#[path = "0fd09305/sqlite/tests/state.rs"]
mod test_state;
