//! `Sink`, which takes a value's trace, and the sink that puts a trace into a canonical order.

pub(super) trait Sink {
    /// Whether different traces prove that the values differ.
    const IS_CANONICAL: bool = false;

    fn write(&mut self, tag: u8, bytes: &[u8]);

    #[inline(always)]
    fn write_scalar<const N: usize>(&mut self, tag: u8, bytes: [u8; N]) {
        self.write(tag, &bytes);
    }

    /// Static strings with the same address and length are equal.
    #[inline(always)]
    fn write_name(&mut self, tag: u8, name: &'static str) {
        self.write_scalar(tag, ((name.len() as u128) << 64 | name.as_ptr().addr() as u128).to_le_bytes());
    }

    /// A sequence, map, tuple or struct begins.
    #[inline]
    fn open(&mut self) {}

    /// One of its elements begins, whose position does not matter.
    #[inline]
    fn begin_unordered(&mut self) {}

    #[inline]
    fn close(&mut self) {}
}

/// Extracts the value of a `u8`.
pub(super) struct Byte(pub(super) u8);

impl Sink for Byte {
    #[inline(always)]
    fn write(&mut self, _tag: u8, bytes: &[u8]) {
        self.0 = bytes[0];
    }
}

/// Sorts the elements of maps and sequences.
#[derive(Default, PartialEq)]
pub(super) struct Canonical {
    out: Vec<u8>,
    /// For each open compound, where its unordered elements start.
    starts: Vec<Vec<usize>>,
}

impl Sink for Canonical {
    const IS_CANONICAL: bool = true;

    fn write(&mut self, tag: u8, bytes: &[u8]) {
        self.out.push(tag);
        self.out.extend_from_slice(bytes);
    }

    fn open(&mut self) {
        self.starts.push(Vec::new());
    }

    fn begin_unordered(&mut self) {
        self.starts.last_mut().expect("a compound is open").push(self.out.len());
    }

    fn close(&mut self) {
        let mut starts = self.starts.pop().expect("a compound is open");
        let Some(&first) = starts.first() else { return };
        starts.push(self.out.len());
        let mut elements: Vec<_> =
            starts.array_windows().map(|&[start, end]| &self.out[start..end]).collect();
        elements.sort_unstable();
        let sorted = elements.concat();
        self.out[first..].copy_from_slice(&sorted);
    }
}
