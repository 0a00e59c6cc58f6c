//! Early loads, which bring memory into the CPU cache before it is needed.
//!
//! A visit to one of thousands of replicas misses the cache dozens of times, and waits for each miss in turn. A loop that only loads
//! the same fields of several replicas overlaps their misses. It is a prefetch without `unsafe`, and affects nothing but speed.

/// How many pointers lie between a replica and the memory to load. The lower depths must have been loaded first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Depth {
    Inline,
    One,
    Two,
    Three,
}

/// Loads each of the values. Name one for each cache line.
macro_rules! preload {
    ($($value:expr),+ $(,)?) => {{
        $(std::hint::black_box($value);)+
    }};
}
pub(crate) use preload;
