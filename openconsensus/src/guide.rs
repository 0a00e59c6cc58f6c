//! The user guide.
//!
#![doc = include_str!(concat!(env!("OUT_DIR"), "/SUMMARY.md"))]
//!
//! For the API reference, start at [`Raft`](crate::Raft), [`Config`](crate::Config), and the traits
//! [`RaftLogStorage`](crate::RaftLogStorage), [`RaftStateMachine`](crate::RaftStateMachine),
//! [`RaftNetwork`](crate::RaftNetwork) and [`AsyncRuntime`](crate::AsyncRuntime).

/// Declares one module per chapter, from the copy whose links `build.rs` has rewritten.
///
/// The chapters' examples need the companion crates, on which this crate cannot depend.
/// `openconsensus-internal-tests` therefore tests them, and they are omitted from this crate's doc tests.
macro_rules! chapters {
    ($($chapter:ident)*) => {$(
        #[cfg_attr(not(doctest), doc = include_str!(concat!(env!("OUT_DIR"), "/", stringify!($chapter), ".md")))]
        pub mod $chapter {}
    )*};
}

chapters! {
    choosing openraft raft_rs
    getting_started own_state_machine own_log existing_data
    state_machine supplied_stores serialization writes reads groups custom_parts testing
    membership zones sizing assumptions failures health upgrades
    names performance glossary
}
