//! `MessagePackOptions`: encodes any value as `MessagePackCodec` does, and decodes it without dropping data.

use std::io;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::notes::Notes;
use super::raw::Raw;
use super::{depth, encode_depth, equivalence, fields, items};
use crate::types::CodecError;

/// Encodes and decodes values in the format of [`MessagePackCodec`](crate::MessagePackCodec), for stores,
/// state machines and networks. Unlike [`MessagePackCodec::decode`](crate::MessagePackCodec::decode), it
/// rejects a field that the type does not know, and items that it would drop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MessagePackOptions {
    /// How deep a decoded value may be nested. Each field, element, `Some` and newtype is a level, and needs
    /// up to a few KiB of stack. The default is 160: a command of 128 levels, and the message or record
    /// around it.
    pub levels_max: u32,
    /// What decoding does with a field that the type does not know.
    pub unknown_fields: UnknownFields,
    /// Whether a set or map may drop items that it takes for duplicates. The default is `false`. Set it for a
    /// client's request, but not for stored data. Errors then omit their advice for the author of the type.
    pub drops_duplicates: bool,
}

/// What decoding does with a field that the type does not know. A [`RemovedField`](crate::RemovedField) is
/// known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum UnknownFields {
    /// Fails unless the value is null. Null fails too if the type fills in a default that is not: the field
    /// may have been renamed.
    #[default]
    Reject,
    /// Also drops zero, false, and an empty string, sequence or map, if the type fills in no default at all.
    /// `Some(0)` looks like 0, so use it only where the writer guarantees that its new fields are unused.
    RejectUnlessEmpty,
    /// Drops it, and also [duplicates](MessagePackOptions::drops_duplicates).
    Ignore,
}

impl Default for MessagePackOptions {
    fn default() -> Self {
        Self {
            levels_max: depth::LEVELS_MAX + 32,
            unknown_fields: UnknownFields::Reject,
            drops_duplicates: false,
        }
    }
}

impl MessagePackOptions {
    /// Appends the encoding of `value` to `out`.
    ///
    /// # Errors
    ///
    /// Its `Serialize` implementation failed, or it is nested deeper than both `levels_max` and 512 levels.
    /// `out` is unchanged.
    pub fn encode<T: Serialize>(&self, value: &T, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let start = out.len();
        self.write(value, Appended(out), None).inspect_err(|_| out.truncate(start))
    }

    /// The size of the encoding of `value`.
    ///
    /// # Errors
    ///
    /// As for [`encode`](Self::encode).
    pub fn encoded_bytes<T: Serialize>(&self, value: &T) -> Result<u64, CodecError> {
        let mut counter = ByteCounter(0);
        self.write(value, &mut counter, None).map(|()| counter.0)
    }

    /// Decodes the value that fills `bytes`.
    ///
    /// # Errors
    ///
    /// The bytes do not encode such a value, it is nested too deep, or the type would drop a field or an
    /// item.
    pub fn decode<T: Serialize + DeserializeOwned>(&self, bytes: &[u8]) -> Result<T, CodecError> {
        self.decode_with_advice(bytes, "")
    }

    /// As [`encode`](Self::encode), and returns a supplement that tells `Some(None)`, `Some(())` and
    /// `Some(Value::Null)` from `None`. It is empty if the value has none of them.
    ///
    /// # Errors
    ///
    /// As for `encode`.
    pub fn encode_exact<T: Serialize>(&self, value: &T, out: &mut Vec<u8>) -> Result<Vec<u8>, CodecError> {
        let (start, notes, mut supplement) = (out.len(), Notes::default(), Vec::new());
        self.write(value, Appended(out), Some(&notes)).inspect_err(|_| out.truncate(start))?;
        if !notes.somes.borrow().is_empty() {
            self.encode_supplement(notes, &mut supplement)?;
        }
        Ok(supplement)
    }

    /// The inverse of [`encode_exact`](Self::encode_exact).
    ///
    /// # Errors
    ///
    /// As for [`decode`](Self::decode), or the supplement does not fit the value.
    pub fn decode_exact<T>(&self, bytes: &[u8], supplement: &[u8]) -> Result<T, CodecError>
    where
        T: Serialize + DeserializeOwned,
    {
        if supplement.is_empty() {
            return self.decode(bytes);
        }
        // The search for unknown fields changes the bytes, and with them the numbers of the nils, so it has a
        // pass of its own. In that pass, `None` and `Some(None)` are duplicates.
        Self { drops_duplicates: true, ..*self }.decode::<T>(bytes)?;
        let (nils, notes) = Self::decode_supplement(supplement)?;
        let value = read(bytes, self.levels_max, Some(&notes))?;
        if notes.nils.get() != nils {
            return Err(CodecError(format!("the type read {} of {nils} null values", notes.nils.get())));
        }
        self.check(bytes, &value, &notes, None).map(|()| value)
    }

    /// Whether both values serialize the same variants, fields and scalars, in any order within maps and
    /// sequences. Unlike `==`, it compares floats by their bits. It has no depth limit, so encode the values
    /// first.
    pub fn serialize_alike<T: Serialize>(left: &T, right: &T) -> bool {
        equivalence::serialize_alike(left, right) == Ok(true)
    }

    pub(super) fn decode_with_advice<T>(&self, bytes: &[u8], advice: &str) -> Result<T, CodecError>
    where
        T: Serialize + DeserializeOwned,
    {
        let notes = Notes::default();
        let value = read(bytes, self.levels_max, Some(&notes))?;
        self.check(bytes, &value, &notes, Some(advice)).map(|()| value)
    }

    /// Fails if `value`, which was read from `bytes` with `notes`, lacks some of their items. With `advice`
    /// for that error, it also fails for a dropped field.
    fn check<T>(&self, bytes: &[u8], value: &T, notes: &Notes, advice: Option<&str>) -> Result<(), CodecError>
    where
        T: Serialize + DeserializeOwned,
    {
        let write = |written: &Notes| drop(self.write(value, ByteCounter(0), Some(written)));
        if self.unknown_fields == UnknownFields::Ignore
            || notes.has_read_all() && (self.drops_duplicates || !notes.may_lack_items(write))
        {
            return Ok(());
        }
        let advice = advice.filter(|_| !notes.has_read_all());
        let encode = |value: &T| {
            let mut kept = Vec::with_capacity(bytes.len());
            self.encode(value, &mut kept).map(|()| kept)
        };
        let kept = match encode(value) {
            // An old variant may be only read, and never written.
            Err(_) if advice.is_none() => return Ok(()),
            kept => kept?,
        };
        let (stored, kept) = (Raw(bytes), Raw(&kept));
        if stored == kept || stored.digest() == kept.digest() {
            return Ok(());
        }
        // A probe is one level deeper than the value that it replaces.
        let recode = |bytes: &[u8]| encode(&read(bytes, self.levels_max.saturating_add(2), None).ok()?).ok();
        if let Some(advice) = advice
            && let Some(name) = fields::find_dropped(stored, kept, notes, self.unknown_fields, &recode)
        {
            let mut error = format!("this program would drop the field or key `{name}`");
            // The sender of a request cannot change the type.
            if !self.drops_duplicates {
                error += &format!(
                    "; {advice}a renamed field needs `serde(rename)` or `serde(alias)`, and a removed one the type `RemovedField`"
                );
            }
            return Err(CodecError(error));
        }
        if !self.drops_duplicates && items::are_dropped(stored, kept, &recode) {
            return Err(CodecError(
                "this program would drop items of a list or map, as a set does with duplicates; keep a type that holds them all".into(),
            ));
        }
        Ok(())
    }

    fn encode_supplement(&self, notes: Notes, out: &mut Vec<u8>) -> Result<(), CodecError> {
        self.encode(&(notes.nils, notes.somes), out)
    }

    /// The number of nils, and the notes with which to read them.
    fn decode_supplement(supplement: &[u8]) -> Result<(u64, Notes), CodecError> {
        let ((nils, somes), notes) = (Self::default().decode::<(u64, _)>(supplement)?, Notes::default());
        notes.somes.replace(somes);
        Ok((nils, notes))
    }

    fn write<T: Serialize>(
        &self,
        value: &T,
        out: impl io::Write,
        notes: Option<&Notes>,
    ) -> Result<(), CodecError> {
        // serde buffers tagged, untagged and flattened content and then always asks for the human-readable
        // form, of an `IpAddr` say.
        let mut serializer = rmp_serde::Serializer::new(out).with_struct_map().with_human_readable();
        let levels = self.levels_max.max(encode_depth::LEVELS_MAX);
        encode_depth::limited(value, levels, notes).serialize(&mut serializer).map_err(CodecError::new)
    }
}

pub(super) fn read<T: DeserializeOwned>(
    bytes: &[u8],
    levels: u32,
    notes: Option<&Notes>,
) -> Result<T, CodecError> {
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes).with_human_readable();
    deserializer.set_max_depth(usize::MAX);
    let value = depth::deserialize(&mut deserializer, levels, notes).map_err(CodecError::new)?;
    match bool::deserialize(&mut deserializer) {
        Err(rmp_serde::decode::Error::InvalidMarkerRead(_)) => Ok(value),
        Ok(_) | Err(_) => Err(CodecError("bytes are left over after the value".into())),
    }
}

/// Appends to a vector.
struct Appended<'a>(&'a mut Vec<u8>);

impl io::Write for Appended<'_> {
    #[inline(always)]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline(always)]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        encode_depth::extend(self.0, bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct ByteCounter(u64);

impl io::Write for ByteCounter {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline(always)]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0 += bytes.len() as u64;
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
