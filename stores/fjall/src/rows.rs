//! Iterates over a table by merging the write buffers with the database.

use std::iter::Peekable;
use std::{fmt, io};

use fjall::Slice;

use crate::buffer::Change;
use crate::keys::Span;
use crate::tables::Tables;

#[derive(Clone, Copy)]
pub(crate) enum Direction {
    Forward,
    Backward,
}

impl Direction {
    pub(crate) fn walk<I: DoubleEndedIterator>(self, mut items: I) -> impl Iterator<Item = I::Item> {
        std::iter::from_fn(move || match self {
            Self::Forward => items.next(),
            Self::Backward => items.next_back(),
        })
    }

    fn precedes(self, one: &Slice, other: &Slice) -> bool {
        match self {
            Self::Forward => one < other,
            Self::Backward => other < one,
        }
    }
}

/// The changes of one buffer, or the rows of the database, in order.
pub(crate) type Layer<'a> = Peekable<Box<dyn Iterator<Item = io::Result<Change>> + 'a>>;

/// Keys and values in key order, from either end. It ends after an error.
pub struct Rows<'a> {
    tables: &'a Tables,
    /// `None` after the end.
    span: Option<Span>,
    prefix_len: usize,
    /// By [`Direction`].
    ends: [End<'a>; 2],
}

#[derive(Default)]
struct End<'a> {
    /// Newest first. Empty until this end is used.
    layers: Vec<Layer<'a>>,
    last: Option<Slice>,
}

impl<'a> Rows<'a> {
    pub(crate) fn new(tables: &'a Tables, span: Option<Span>, prefix_len: usize) -> Self {
        Self { tables, span, prefix_len, ends: Default::default() }
    }

    fn step(&mut self, direction: Direction) -> Option<io::Result<(Slice, Slice)>> {
        let row = self.find(direction);
        if !matches!(row, Some(Ok(_))) {
            self.span = None;
        }
        row
    }

    fn find(&mut self, direction: Direction) -> Option<io::Result<(Slice, Slice)>> {
        let span = self.span.as_ref()?;
        let (end, other) = match (direction, &mut self.ends) {
            (Direction::Forward, [end, other]) | (Direction::Backward, [other, end]) => (end, other),
        };
        if end.layers.is_empty() {
            end.layers = self.tables.layers(span, direction);
        }
        loop {
            let (key, value) = match merge_next(&mut end.layers, direction)? {
                Ok(change) => change,
                Err(error) => return Some(Err(error)),
            };
            if other.last.as_ref().is_some_and(|last| !direction.precedes(&key, last)) {
                return None;
            }
            if let Some(value) = value {
                return Some(Ok((end.last.insert(key)[self.prefix_len..].into(), value)));
            }
        }
    }
}

/// Takes the next key from all layers, and returns its change in the newest.
fn merge_next(layers: &mut [Layer<'_>], direction: Direction) -> Option<io::Result<Change>> {
    let mut first: Option<(usize, &Slice)> = None;
    for (at, layer) in layers.iter_mut().enumerate() {
        if layer.peek().is_some_and(Result::is_err) {
            return layer.next();
        }
        if let Some(Ok((key, _))) = layer.peek()
            && first.is_none_or(|(_, first)| direction.precedes(key, first))
        {
            first = Some((at, key));
        }
    }
    let at = first?.0;
    Some(layers[at].next()?.inspect(|(key, _)| {
        for older in &mut layers[at + 1..] {
            older.next_if(|change| change.as_ref().is_ok_and(|(other, _)| other == key));
        }
    }))
}

impl Iterator for Rows<'_> {
    type Item = io::Result<(Slice, Slice)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step(Direction::Forward)
    }
}

impl DoubleEndedIterator for Rows<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(Direction::Backward)
    }
}

impl fmt::Debug for Rows<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rows").finish_non_exhaustive()
    }
}
