//! The user guide.
//!
#![doc = include_str!("../guide/links.txt")]
#![doc = include_str!("../guide/SUMMARY.md")]
//!
//! For the API reference, start at [`Raft`](crate::Raft), [`Config`](crate::Config), and the traits
//! [`RaftLogStorage`](crate::RaftLogStorage), [`RaftStateMachine`](crate::RaftStateMachine),
//! [`RaftNetwork`](crate::RaftNetwork) and [`AsyncRuntime`](crate::AsyncRuntime).

/// Makes a module of each chapter.
///
/// Chapters link to each other's files. `links.txt` comes first and redirects those links for rustdoc, because Markdown uses the first
/// definition of a link.
///
/// The code of the chapters needs the stores and networks of the sister crates, on which this one must not depend. So it is tested in
/// `openconsensus-tests`, and the chapters are left out when the doc tests of this crate are collected.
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
    limits membership upgrades failures operating observing comparing
    log_storage network testing embedding
    faq errors names glossary
}
