//! Runs the examples of `openconsensus::guide` as doc tests. They are here because they use stores and networks that
//! the core does not depend on.

macro_rules! chapters {
    ($($chapter:ident)*) => {$(
        #[doc = include_str!(concat!("../../openconsensus/guide/", stringify!($chapter), ".md"))]
        mod $chapter {}
    )*};
}

/// The complete programs that the chapters link to.
macro_rules! listings {
    ($($listing:ident)*) => {$(
        #[doc = concat!("```\n", include_str!(concat!("../listings/", stringify!($listing), ".rs")), "```")]
        mod $listing {}
    )*};
}

listings! { alerts backup bootstrap healing idempotency joining leader_job locks own_parts stock visits }

chapters! {
    choosing openraft
    getting_started own_state_machine own_log own_transport existing_data
    state_machine large_state rocksdb serialization writes reads time groups log_storage network testing
    supplied_disk embedding
    membership zones disk upgrades assumptions failures recovery health observing comparing costs
    first_service service stores clients python service_testing changing
    deploying operating service_membership autopilot tls service_recovery service_monitoring
    commands settings limits errors names faq glossary
    engine driver durability identity sessions multi_raft discovery compatibility verification benchmarks
}
