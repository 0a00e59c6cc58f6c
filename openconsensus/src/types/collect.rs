//! Collects small B-trees by insertion. `Iterator::collect` would compile a sort and a bulk load for each
//! call site.

/// The map or set of `items`.
pub(crate) fn inserted<B: Default + Extend<T>, T>(items: impl IntoIterator<Item = T>) -> B {
    let mut tree = B::default();
    tree.extend(items);
    tree
}
