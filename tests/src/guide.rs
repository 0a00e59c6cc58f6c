//! Compiles and runs the code of the guide, `openconsensus::guide`, as doc tests of this crate: the core depends on none of the
//! stores and networks that the chapters use.

macro_rules! chapters {
    ($($chapter:ident)*) => {$(
        #[doc = include_str!(concat!("../../openconsensus/guide/", stringify!($chapter), ".md"))]
        mod $chapter {}
    )*};
}

chapters! {
    choosing getting_started openraft
    state_machine large_state serialization writes reads time groups
    limits membership upgrades failures operating observing comparing
    log_storage network testing embedding
    faq errors names glossary
}
