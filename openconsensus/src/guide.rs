//! The user guide.
//!
#![doc = include_str!("../guide/links.txt")]
#![doc = include_str!("../guide/SUMMARY.md")]
//!
//! For the API reference, start at [`Raft`](crate::Raft), [`Config`](crate::Config), and the traits
//! [`RaftLogStorage`](crate::RaftLogStorage), [`RaftStateMachine`](crate::RaftStateMachine),
//! [`RaftNetwork`](crate::RaftNetwork) and [`AsyncRuntime`](crate::AsyncRuntime).

/// Declares one module per chapter.
///
/// Chapters link to each other's files. `links.txt` comes first and redirects those links for rustdoc, because Markdown uses the first
/// definition of a link.
///
/// The chapters' examples need the companion crates, on which this crate cannot depend. `openconsensus-tests` therefore
/// tests them, and they are omitted from this crate's doc tests.
macro_rules! chapters {
    ($($chapter:ident)*) => {$(
        #[doc = include_str!("../guide/links.txt")]
        #[cfg_attr(not(doctest), doc = include_str!(concat!("../guide/", stringify!($chapter), ".md")))]
        pub mod $chapter {}
    )*};
}

chapters! {
    choosing getting_started openraft
    state_machine large_state serialization writes reads time groups
    limits membership zones upgrades failures health operating observing comparing
    log_storage network testing embedding
    faq errors names glossary
}
