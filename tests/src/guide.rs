//! Runs the examples of `openconsensus::guide` as doc tests. They are here because they use stores and networks that
//! the core does not depend on.

macro_rules! chapters {
    ($($chapter:ident)*) => {$(
        #[doc = include_str!(concat!("../../openconsensus/guide/", stringify!($chapter), ".md"))]
        mod $chapter {}
    )*};
}

chapters! {
    choosing getting_started openraft
    state_machine large_state serialization writes reads time groups
    limits membership zones upgrades failures health operating observing comparing
    log_storage network testing embedding
    faq errors names glossary
}
