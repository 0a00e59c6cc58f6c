//! `Notes`: what the depth-limiting serializer and deserializer observe on their way through a MessagePack
//! value.

use std::cell::{Cell, RefCell};

use serde::de::{Deserializer, Error, Visitor};

/// Postcard takes no notes, so without MessagePack nothing reads them.
#[derive(Default)]
pub(super) struct Notes {
    /// The address at which the latest string ends in the input.
    text_end: Cell<Option<usize>>,
    /// The same for each key whose value was ignored, in ascending order.
    ignored: RefCell<Vec<usize>>,
    has_ignored: Cell<bool>,
    is_buffered: Cell<bool>,
    /// Set from the request for a sequence or map until its visit. A tuple or struct has no items to drop.
    expects_items: Cell<bool>,
    has_several_items: Cell<bool>,
    /// A hash of the lengths of all sequences and maps, in any order.
    lengths: Cell<u64>,
    /// How many nils have passed.
    pub(super) nils: Cell<u64>,
    /// MessagePack writes `Some(x)` as `x`. These are the number of each nil that was inside a `Some`, and
    /// inside how many.
    pub(super) somes: RefCell<Vec<(u64, u8)>>,
}

impl Notes {
    #[inline]
    pub(super) fn read_text(&self, text: &str) {
        self.text_end.set(Some(text.as_bytes().as_ptr_range().end.addr()));
    }

    pub(super) fn ignore_value(&self) {
        self.has_ignored.set(true);
        self.ignored.borrow_mut().extend(self.text_end.take());
    }

    #[inline]
    pub(super) fn buffer_value(&self) {
        self.is_buffered.set(true);
    }

    #[inline]
    pub(super) fn expect_items(&self) {
        self.expects_items.set(true);
    }

    #[inline]
    pub(super) fn read_items(&self, length: Option<usize>) {
        if self.expects_items.take() {
            self.has_several_items.update(|has| has || Some(1) < length);
            self.note_length(length);
        }
    }

    #[inline]
    pub(super) fn note_length(&self, length: Option<usize>) {
        const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
        let spread = (length.unwrap_or(0) as u64).wrapping_mul(ODD);
        self.lengths.update(|sum| sum.wrapping_add((spread ^ spread >> 32).wrapping_mul(ODD)));
    }

    /// Returns how many `Some` were around the nil that was just read.
    pub(super) fn read_nil(&self) -> u8 {
        let (number, somes) = (self.nils.replace(self.nils.get() + 1), self.somes.borrow());
        somes.binary_search_by_key(&number, |(number, _)| *number).map_or(0, |at| somes[at].1)
    }

    pub(super) fn write_nil(&self, somes: u8) {
        let number = self.nils.replace(self.nils.get() + 1);
        if 0 < somes {
            self.somes.borrow_mut().push((number, somes));
        }
    }
}

#[cfg(feature = "msgpack")]
impl Notes {
    /// Whether the type asked for every value by its kind, so that it cannot have dropped one.
    pub(super) fn has_read_all(&self) -> bool {
        !self.has_ignored.get() && !self.is_buffered.get()
    }

    /// Whether the type may have dropped items. `write` serializes the value with the notes that it gets.
    pub(super) fn may_lack_items(&self, write: impl FnOnce(&Self)) -> bool {
        self.has_several_items.get() && {
            let written = Self::default();
            write(&written);
            written.lengths != self.lengths
        }
    }

    /// Whether the type took some value without naming its kind, and could ignore it later.
    pub(super) fn is_buffered(&self) -> bool {
        self.is_buffered.get()
    }

    /// `key` is a slice of the input.
    pub(super) fn was_ignored(&self, key: &[u8]) -> bool {
        self.ignored.borrow().binary_search(&key.as_ptr_range().end.addr()).is_ok()
    }
}

/// Deserializes a nil inside `somes` times `Some`.
pub(super) struct Nil<E> {
    somes: u8,
    error: std::marker::PhantomData<E>,
}

impl<E: Error> Nil<E> {
    pub(super) fn inside(somes: u8) -> Self {
        Self { somes, error: std::marker::PhantomData }
    }
}

impl<'de, E: Error> Deserializer<'de> for Nil<E> {
    type Error = E;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, E> {
        if self.somes == 0 { visitor.visit_unit() } else { self.deserialize_option(visitor) }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, E> {
        match self.somes.checked_sub(1) {
            Some(somes) => visitor.visit_some(Self::inside(somes)),
            None => visitor.visit_none(),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, E> {
        visitor.visit_newtype_struct(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map struct enum identifier ignored_any
    }
}
