// This file is @generated from the rustdoc JSON of the release, and frozen.
const _: () = { fn f<S>(a: snapshot_store::Types<S>) -> impl Clone + Copy + Debug + Default + Eq + Ord + PartialEq + PartialOrd + Send + Sync { a } };
