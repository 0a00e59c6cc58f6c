//! Bugs of other Raft implementations that take real stores or whole clusters to reproduce. Each test states
//! the bug and the rule that prevents it here.

mod clients;
mod snapshots;
