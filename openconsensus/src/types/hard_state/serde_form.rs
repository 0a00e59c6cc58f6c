//! The versioned serde form of the hard state.
//!
//! A format with field names needs no version, since an absent field takes its default. A positional format
//! cannot tell where a value ends, and version 1 begins with the term. So later versions begin with [`MARK`],
//! which no term reaches, and their number. Serde does not say whether a binary format is positional, so all
//! of those get the mark.

use std::fmt;
use std::marker::PhantomData;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{ClusterId, HardState, Index, LogId, StoreId, Term, TypeConfig};

const MARK: Term = Term::MAX;
const VERSION: u8 = 3;
const FIELDS: &[&str] = &[
    "mark",
    "version",
    "term",
    "voted_for",
    "commit",
    "store",
    "cluster",
    "promise_ms",
    "contradicted_at",
    "diverged_at",
    "forfeited_ms",
    "clock_offset_ms",
    "clock_epoch",
    "superseded_by",
    "disputed_at",
];

impl<C: TypeConfig> Serialize for HardState<C>
where
    C::NodeId: Serialize,
{
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self {
            term,
            voted_for,
            commit,
            store,
            cluster,
            promise_ms,
            contradicted_at,
            diverged_at,
            clock_offset_ms,
            clock_epoch,
            superseded_by,
            disputed_at,
        } = self;
        let is_text = serializer.is_human_readable();
        let version = self.version().max(if is_text || *term == MARK { 2 } else { 1 });
        let is_marked = !is_text && 1 < version;
        let count = [4, 9, 12][usize::from(version - 1)] + 2 * usize::from(is_marked);
        let mut out = serializer.serialize_struct("HardState", count)?;
        if is_marked {
            out.serialize_field("mark", &MARK)?;
            out.serialize_field("version", &version)?;
        }
        out.serialize_field("term", term)?;
        out.serialize_field("voted_for", voted_for)?;
        out.serialize_field("commit", commit)?;
        out.serialize_field("store", store)?;
        if 1 < version {
            out.serialize_field("cluster", cluster)?;
            out.serialize_field("promise_ms", promise_ms)?;
            out.serialize_field("contradicted_at", contradicted_at)?;
            out.serialize_field("diverged_at", diverged_at)?;
        }
        if version == 2 {
            out.serialize_field("forfeited_ms", clock_epoch)?;
        } else if version == 3 {
            out.serialize_field("clock_offset_ms", clock_offset_ms)?;
            out.serialize_field("clock_epoch", clock_epoch)?;
            out.serialize_field("superseded_by", superseded_by)?;
            out.serialize_field("disputed_at", disputed_at)?;
        }
        out.end()
    }
}

impl<'de, C: TypeConfig> Deserialize<'de> for HardState<C>
where
    C::NodeId: Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let visitor = AnyVersion { is_text: deserializer.is_human_readable(), config: PhantomData };
        deserializer.deserialize_struct("HardState", FIELDS, visitor)
    }
}

struct AnyVersion<C> {
    is_text: bool,
    config: PhantomData<C>,
}

impl<'de, C: TypeConfig> Visitor<'de> for AnyVersion<C>
where
    C::NodeId: Deserialize<'de>,
{
    type Value = HardState<C>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("struct HardState")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<Self::Value, A::Error> {
        let (mut term, mut version) = (next(&mut fields)?, 2);
        let is_marked = term == MARK;
        if is_marked {
            version = next(&mut fields)?;
            check_version(version)?;
            term = next(&mut fields)?;
        }
        let (voted_for, commit, store) = (next(&mut fields)?, next(&mut fields)?, next(&mut fields)?);
        let first = HardState { term, voted_for, commit, store, ..HardState::default() };
        let cluster = match (is_marked, self.is_text) {
            (true, _) => Some(next(&mut fields)?),
            (false, true) => fields.next_element()?,
            (false, false) => None,
        };
        let Some(cluster) = cluster else { return Ok(first) };
        let (promise_ms, contradicted_at) = (next(&mut fields)?, next(&mut fields)?);
        let second =
            HardState { cluster, promise_ms, contradicted_at, diverged_at: next(&mut fields)?, ..first };
        let (clock_offset_ms, clock_epoch) = match (self.is_text, version) {
            (true, _) => (next(&mut fields)?, fields.next_element()?),
            (false, 2) => (next::<u64, _>(&mut fields)?.cast_signed(), None),
            (false, _) => (next(&mut fields)?, Some(next(&mut fields)?)),
        };
        let Some(clock_epoch) = clock_epoch else {
            return Ok(HardState { clock_offset_ms, clock_epoch: clock_offset_ms.cast_unsigned(), ..second });
        };
        let (superseded_by, disputed_at) = (next(&mut fields)?, next(&mut fields)?);
        Ok(HardState { clock_offset_ms, clock_epoch, superseded_by, disputed_at, ..second })
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Self::Value, A::Error> {
        let Named {
            version,
            term,
            voted_for,
            commit,
            store,
            cluster,
            promise_ms,
            contradicted_at,
            diverged_at,
            forfeited_ms,
            clock_offset_ms,
            clock_epoch,
            superseded_by,
            disputed_at,
            ..
        } = Named::deserialize(MapAccessDeserializer::new(fields))?;
        check_version(version)?;
        Ok(HardState {
            term,
            voted_for,
            commit,
            store,
            cluster,
            promise_ms,
            contradicted_at,
            diverged_at,
            clock_offset_ms: clock_offset_ms | forfeited_ms.cast_signed(),
            clock_epoch: clock_epoch | forfeited_ms,
            superseded_by,
            disputed_at,
        })
    }
}

/// The fields in a format that names them.
#[derive(Deserialize)]
struct Named<Id> {
    #[serde(default, rename = "mark")]
    _mark: Term,
    #[serde(default)]
    version: u8,
    term: Term,
    voted_for: Option<Id>,
    commit: Index,
    store: StoreId,
    #[serde(default)]
    cluster: ClusterId,
    #[serde(default)]
    promise_ms: u64,
    contradicted_at: Option<LogId>,
    diverged_at: Option<Index>,
    /// In version 2, in place of the next two.
    #[serde(default)]
    forfeited_ms: u64,
    #[serde(default)]
    clock_offset_ms: i64,
    #[serde(default)]
    clock_epoch: Term,
    #[serde(default)]
    superseded_by: ClusterId,
    disputed_at: Option<Index>,
}

fn next<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(fields: &mut A) -> Result<T, A::Error> {
    fields.next_element()?.ok_or_else(|| Error::custom("the hard state lacks a field"))
}

fn check_version<E: Error>(version: u8) -> Result<(), E> {
    if version <= VERSION {
        return Ok(());
    }
    Err(E::custom(format_args!(
        "the hard state has version {version}, and this program reads up to {VERSION}"
    )))
}
