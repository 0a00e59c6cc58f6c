//! Runs an application's comparator, which neither the `rocksdb` crate nor the C interface gives back.
//!
//! The cheapest call that reveals its result is a table writer's range deletion, which fails if the range is
//! reversed.

use std::cmp::Ordering;
use std::sync::{Mutex, PoisonError};

use rocksdb::{BlockBasedOptions, Env, Error, Options, SstFileWriter};

/// The writer keeps each range that it accepts, so it is replaced after about that many bytes.
const WRITER_BYTES_MAX: usize = 1 << 20;
const RANGE_OVERHEAD_BYTES: usize = 32;

self_cell::self_cell!(
    struct Writer {
        owner: Options,
        #[covariant]
        dependent: SstFileWriter,
    }
);

pub(crate) struct Comparator(Mutex<(Writer, usize)>);

impl Comparator {
    /// That of a family with these options.
    pub(crate) fn of(options: &Options) -> Result<Self, Error> {
        let mut options = options.clone();
        options.set_env(&Env::mem_env()?);
        options.set_block_based_table_factory(&BlockBasedOptions::default());
        Ok(Self(Mutex::new((open(options)?, 0))))
    }

    fn compare(&self, left: &[u8], right: &[u8]) -> Ordering {
        if left == right {
            return Ordering::Equal;
        }
        let (writer, bytes) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if WRITER_BYTES_MAX < *bytes {
            *writer = open(writer.borrow_owner().clone()).expect("it has opened before, and is in memory");
            *bytes = 0;
        }
        *bytes += left.len() + right.len() + RANGE_OVERHEAD_BYTES;
        writer.with_dependent_mut(|_, writer| {
            let mut is_after = |from, to| match writer.delete_range::<&[u8]>(from, to) {
                Ok(()) => false,
                Err(error) if error.as_ref().ends_with("end key comes before start key") => true,
                Err(error) => panic!("cannot compare two keys: {error}"),
            };
            match is_after(left, right) {
                true => Ordering::Greater,
                false if is_after(right, left) => Ordering::Less,
                false => Ordering::Equal,
            }
        })
    }
}

/// Compares two keys of a family that has this comparator, or the default one.
pub(crate) fn compare(comparator: Option<&Comparator>, left: &[u8], right: &[u8]) -> Ordering {
    comparator.map_or_else(|| left.cmp(right), |own| own.compare(left, right))
}

fn open(options: Options) -> Result<Writer, Error> {
    Writer::try_new(options, |options| {
        let writer = SstFileWriter::create(options);
        writer.open("/ranges")?;
        Ok(writer)
    })
}
