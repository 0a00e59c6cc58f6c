//! Runs the examples of `openconsensus::guide` as doc tests. They are here because they use stores and
//! networks that the core does not depend on.

macro_rules! chapters {
    ($($chapter:ident)*) => {$(
        #[doc = include_str!(concat!("../../../openconsensus/guide/", stringify!($chapter), ".md"))]
        mod $chapter {}
    )*};
}

/// The complete programs that the chapters link to.
macro_rules! listings {
    ($($listing:ident)*) => {$(
        #[doc = concat!("```\n", include_str!(concat!("../../listings/", stringify!($listing), ".rs")), "```")]
        mod $listing {}
    )*};
}

listings! { alerts backup bootstrap healing idempotency joining leader_job locks own_parts stock visits }

chapters! {
    choosing openraft raft_rs
    getting_started own_state_machine own_log existing_data
    state_machine supplied_stores serialization writes reads groups custom_parts testing
    membership zones sizing assumptions failures health upgrades
    names performance glossary
}
