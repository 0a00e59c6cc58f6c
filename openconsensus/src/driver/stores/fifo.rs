//! A queue that holds its first item inline. A store is usually idle, so most calls then touch no heap
//! memory.

use std::collections::VecDeque;

pub(super) struct Fifo<T> {
    first: Option<T>,
    /// Empty unless there is a first item.
    overflow: VecDeque<T>,
}

impl<T> Fifo<T> {
    pub(super) fn new() -> Self {
        Self { first: None, overflow: VecDeque::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    pub(super) fn front(&self) -> Option<&T> {
        self.first.as_ref()
    }

    #[inline]
    pub(super) fn back_mut(&mut self) -> Option<&mut T> {
        if self.overflow.is_empty() { self.first.as_mut() } else { self.overflow.back_mut() }
    }

    #[inline]
    pub(super) fn push_back(&mut self, item: T) {
        match &mut self.first {
            Some(_) => self.overflow.push_back(item),
            first => *first = Some(item),
        }
    }

    pub(super) fn push_front(&mut self, item: T) {
        if let Some(second) = self.first.replace(item) {
            self.overflow.push_front(second);
        }
    }

    #[inline]
    pub(super) fn pop_front(&mut self) -> Option<T> {
        if self.overflow.is_empty() {
            self.first.take()
        } else {
            std::mem::replace(&mut self.first, self.overflow.pop_front())
        }
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.overflow.shrink_to_fit();
    }
}
