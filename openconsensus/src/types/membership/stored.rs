//! The serde form of a membership.
//!
//! Format 1 has seven fields, and is written until a member gets a zone. Format 2 has [`FORMAT_2`] in place
//! of the cluster id, and an eighth field. A positional format such as postcard learns from that marker
//! whether the field follows. A reader of format 1 that ignored the field would find itself in another
//! cluster, instead of leading without the rule for zones. Format 3 is that of a cluster with ancestors. It
//! has [`FORMAT_3`] there, the eighth field even without zones, and a ninth.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::marker::PhantomData;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{ClusterId, FORMAT_3, Membership, Parts, StoreId, TypeConfig, Zones};

const NAME: &str = "Parts";
const FIELDS: &[&str] =
    &["incoming", "outgoing", "retiring", "nodes", "goal", "cluster", "stores", "zones", "lineage"];

/// Not a small number, which tests and tools use as cluster ids.
const FORMAT_2: ClusterId = ClusterId::new(u128::from_be_bytes(*b"membership/2\0\0\0\0"));

#[derive(Deserialize)]
#[serde(bound = "I: Ord + Deserialize<'de>, N: Deserialize<'de>")]
struct Stored<I, N> {
    incoming: BTreeSet<I>,
    outgoing: BTreeSet<I>,
    retiring: BTreeSet<I>,
    nodes: BTreeMap<I, N>,
    goal: BTreeSet<I>,
    cluster: ClusterId,
    stores: BTreeMap<I, StoreId>,
    #[serde(default)]
    zones: Option<StoredZones<BTreeMap<I, String>>>,
    #[serde(default)]
    lineage: Option<Lineage>,
}

#[derive(Serialize, Deserialize)]
struct Lineage {
    cluster: ClusterId,
    ancestors: Vec<ClusterId>,
}

#[derive(Serialize, Deserialize)]
struct StoredZones<M> {
    cluster: ClusterId,
    members: M,
    commit: u32,
}

impl<C: TypeConfig> Serialize for Membership<C>
where
    C::NodeId: Serialize,
    C::Node: Serialize,
{
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Parts {
            incoming,
            outgoing,
            retiring,
            nodes,
            goal,
            cluster,
            stores,
            zones,
            ancestors,
            voters: _,
            members: _,
        } = &*self.parts;
        let (marker, count) = match (ancestors.is_empty(), zones) {
            (true, None) => (cluster, 7),
            (true, Some(_)) => (&FORMAT_2, 8),
            (false, _) => (&FORMAT_3, 9),
        };
        let mut fields = serializer.serialize_struct(NAME, count)?;
        fields.serialize_field("incoming", incoming)?;
        fields.serialize_field("outgoing", outgoing)?;
        fields.serialize_field("retiring", retiring)?;
        fields.serialize_field("nodes", nodes)?;
        fields.serialize_field("goal", goal)?;
        fields.serialize_field("cluster", marker)?;
        fields.serialize_field("stores", stores)?;
        if 7 < count {
            let zones = zones.as_deref().map(|it| StoredZones {
                cluster: *cluster,
                members: &it.members,
                commit: it.commit,
            });
            fields.serialize_field("zones", &zones)?;
        }
        if 8 < count {
            fields.serialize_field(
                "lineage",
                &Some(Lineage { cluster: *cluster, ancestors: ancestors.clone() }),
            )?;
        }
        fields.end()
    }
}

impl<'de, C: TypeConfig> Deserialize<'de> for Membership<C>
where
    C::NodeId: Deserialize<'de>,
    C::Node: Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Stored { incoming, outgoing, retiring, nodes, goal, cluster, stores, zones, lineage } =
            deserializer.deserialize_struct(NAME, FIELDS, StoredVisitor(PhantomData))?;
        if cluster == FORMAT_3 && lineage.is_none() {
            return Err(Error::missing_field("lineage"));
        }
        let (cluster, zones) = match zones {
            Some(StoredZones { cluster, members, commit }) => {
                (cluster, Some(Box::new(Zones { members, commit })))
            }
            None if cluster == FORMAT_2 => {
                return Err(Error::custom(
                    "the Raft membership has lost its field `zones`. The disk is not at fault: the codec drops that \
                     field. Keep the data, and correct the codec",
                ));
            }
            None => (cluster, None),
        };
        let Lineage { cluster, ancestors } = lineage.unwrap_or(Lineage { cluster, ancestors: Vec::new() });
        Ok(Parts {
            incoming,
            outgoing,
            retiring,
            nodes,
            goal,
            cluster,
            stores,
            zones,
            ancestors,
            ..Parts::default()
        }
        .into())
    }
}

struct StoredVisitor<I, N>(PhantomData<(I, N)>);

impl<'de, I: Ord + Deserialize<'de>, N: Deserialize<'de>> Visitor<'de> for StoredVisitor<I, N> {
    type Value = Stored<I, N>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a membership")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
        Stored::deserialize(MapAccessDeserializer::new(map))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        let seq = &mut seq;
        let (incoming, outgoing, retiring, nodes) = (next(seq)?, next(seq)?, next(seq)?, next(seq)?);
        let (goal, cluster, stores) = (next(seq)?, next::<ClusterId, _>(seq)?, next(seq)?);
        let zones = if [FORMAT_2, FORMAT_3].contains(&cluster) { next(seq)? } else { None };
        let lineage = if cluster == FORMAT_3 { next(seq)? } else { None };
        Ok(Stored { incoming, outgoing, retiring, nodes, goal, cluster, stores, zones, lineage })
    }
}

fn next<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(seq: &mut A) -> Result<T, A::Error> {
    seq.next_element()?.ok_or_else(|| Error::custom("a membership has too few fields"))
}
