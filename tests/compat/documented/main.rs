//! The programs that the manual of 0.1.9 shows. They are type-checked and never run.
//!
//! The files under `7e23658` are copies from that release. If one stops compiling, fix the library, and do not edit the copy.

#![allow(warnings, clippy::all, clippy::use_self, clippy::manual_let_else, reason = "frozen copies")]

// The programs import their libraries by these names.
extern crate self as http_cluster;
extern crate self as sqlite_cluster;

#[path = "7e23658/groups.rs"]
mod groups;
#[path = "7e23658/http/src/main.rs"]
mod http_main;
#[path = "7e23658/readme.rs"]
mod readme;
#[path = "7e23658/tutorial/serde_types.rs"]
mod serde_types;
#[path = "7e23658/sqlite/src/lib.rs"]
mod sqlite;
#[path = "7e23658/sqlite/src/upgrade.rs"]
mod sqlite_main;
#[path = "7e23658/tutorial/supplied_parts.rs"]
mod supplied_parts;

// The SQLite example expects its private modules in the root of the crate.
#[path = "7e23658/sqlite/src/database.rs"]
mod database;
#[path = "7e23658/sqlite/src/view.rs"]
mod view;

pub use sqlite::http::{Http, serve};
pub use sqlite::{App, Codec, Put, http, log, state};

mod tutorial_tests {
    include!("7e23658/tutorial/test_main.rs");

    // The other tests import these from the root of the crate, where the listing's private items are not visible.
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

#[path = "7e23658/tutorial/test_http.rs"]
mod test_http;
#[path = "7e23658/tutorial/test_log.rs"]
mod test_log;
#[path = "7e23658/tutorial/test_state.rs"]
mod test_state;
