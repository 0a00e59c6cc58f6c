//! The versioned serde form of the hard state.
//!
//! A format with field names needs no version, since an absent field takes its default. A positional format cannot tell where a value
//! ends, and version 1 begins with the term. So later versions begin with [`MARK`], which no term reaches, and their number. Serde does not
//! say whether a binary format is positional, so all of those get the mark.

use std::fmt;
use std::marker::PhantomData;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{ClusterId, HardState, Index, LogId, StoreId, Term, TypeConfig};

const MARK: Term = Term::MAX;
const VERSION: u8 = 2;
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
            forfeited_ms,
        } = self;
        let is_text = serializer.is_human_readable();
        let is_marked = !is_text && (self.version() == VERSION || *term == MARK);
        let has_all = is_text || is_marked;
        let count = 4 + 2 * usize::from(is_marked) + 5 * usize::from(has_all);
        let mut out = serializer.serialize_struct("HardState", count)?;
        if is_marked {
            out.serialize_field("mark", &MARK)?;
            out.serialize_field("version", &VERSION)?;
        }
        out.serialize_field("term", term)?;
        out.serialize_field("voted_for", voted_for)?;
        out.serialize_field("commit", commit)?;
        out.serialize_field("store", store)?;
        if has_all {
            out.serialize_field("cluster", cluster)?;
            out.serialize_field("promise_ms", promise_ms)?;
            out.serialize_field("contradicted_at", contradicted_at)?;
            out.serialize_field("diverged_at", diverged_at)?;
            out.serialize_field("forfeited_ms", forfeited_ms)?;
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
        let mut term = next(&mut fields)?;
        let is_marked = term == MARK;
        if is_marked {
            check_version(next(&mut fields)?)?;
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
        let (diverged_at, forfeited_ms) = (next(&mut fields)?, next(&mut fields)?);
        Ok(HardState { cluster, promise_ms, contradicted_at, diverged_at, forfeited_ms, ..first })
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
            forfeited_ms,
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
    #[serde(default)]
    forfeited_ms: u64,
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
