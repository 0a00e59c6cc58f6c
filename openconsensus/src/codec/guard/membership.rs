//! `MembershipGuard`: round-trips a membership through the codecs of a node before it is appended.

use super::CommandGuard;
use crate::codec::EntryCodec;
use crate::codec::form::{Field, Kind};
use crate::types::{CodecError, Membership, MembershipFields, TypeConfig, inserted};

/// Returns the encoding of a membership, and what that decodes to.
pub(super) type RoundTrip<C> = fn(&Membership<C>) -> Result<(Vec<u8>, Membership<C>), CodecError>;

/// The codecs that a membership must survive, with their names.
#[derive(Clone, Debug)]
pub(crate) struct MembershipGuard<C: TypeConfig>(Vec<(&'static str, RoundTrip<C>)>);

impl<C: TypeConfig> MembershipGuard<C> {
    pub(crate) fn new<'a>(guards: impl IntoIterator<Item = &'a CommandGuard<C>>) -> Self {
        Self(guards.into_iter().map(|guard| (guard.name, guard.membership)).collect())
    }

    /// Fails, with the codec and the fields, unless `membership` would be read back unchanged.
    pub(crate) fn check(&self, membership: &Membership<C>) -> Result<(), String> {
        self.0.iter().try_for_each(|(name, round_trip)| {
            check(*round_trip, membership).map_err(|error| {
                format!(
                    "the membership does not survive the codec {name}: {error}; `encode_membership` and `decode_membership` must \
                     keep every field, as their defaults do"
                )
            })
        })
    }
}

pub(super) fn round_trip<C: TypeConfig, K: EntryCodec<C>>(
    membership: &Membership<C>,
) -> Result<(Vec<u8>, Membership<C>), CodecError> {
    let mut bytes = Vec::new();
    K::encode_membership(membership, &mut bytes)?;
    let decoded = K::decode_membership(bytes.clone().into())?;
    let mut nodes = membership.nodes().iter().filter_map(|(id, node)| Some((node, decoded.node(*id)?)));
    // Only a codec that overrides `encode_membership`, as the serde codecs do, may skip a field of a node.
    if let Some((node, read)) = nodes.find(|(node, read)| node != read)
        && Kind::Membership
            .encode(|out| Field::<C, K>::put(membership, out))
            .is_ok_and(|default| default == bytes)
    {
        return Err(CodecError(format!("`encode_node` and `decode_node` turn `{node:?}` into `{read:?}`")));
    }
    Ok((bytes, decoded))
}

/// Returns what `node` is read back as. Fails if that differs in more than the fields that the codec skips.
pub(super) fn read_back_node<C: TypeConfig>(
    round_trip: RoundTrip<C>,
    id: C::NodeId,
    node: &C::Node,
) -> Result<C::Node, CodecError> {
    let original = Membership::of_voters(inserted([(id, node.clone())]));
    let (bytes, decoded) = round_trip(&original)?;
    match decoded.node(id) {
        // A hash map changes the bytes but not the value; a skipped field changes the value but not the
        // bytes.
        Some(read) if read == node || round_trip(&decoded)?.0 == bytes => Ok(read.clone()),
        _ => Err(CodecError(format!("`{:?}` is read back as `{:?}`", original.nodes(), decoded.nodes()))),
    }
}

fn check<C: TypeConfig>(round_trip: RoundTrip<C>, original: &Membership<C>) -> Result<(), CodecError> {
    let read = MembershipFields::from(&round_trip(original)?.1);
    let MembershipFields { incoming, outgoing, retiring, goal, nodes, cluster, stores, zones, ancestors } =
        original.into();
    let mut keeps_nodes = nodes.keys().eq(read.nodes.keys());
    for ((id, node), read) in nodes.iter().zip(read.nodes.values()) {
        if node != read {
            // A skipped field may get another value at each decoding, so only a node that survives alone
            // shows a loss here.
            keeps_nodes &= !read_back_node(round_trip, *id, node).is_ok_and(|alone| alone == *node);
        }
    }
    let fields = [
        ("the voters", incoming == read.incoming),
        ("the outgoing voters", outgoing == read.outgoing),
        ("the retiring members", retiring == read.retiring),
        ("the goal", goal == read.goal),
        ("the nodes", keeps_nodes),
        ("the cluster id", cluster == read.cluster),
        ("the store ids", stores == read.stores),
        ("the zones", zones == read.zones),
        ("the ancestors", ancestors == read.ancestors),
    ];
    let lost: Vec<_> = fields.iter().filter(|(_, is_kept)| !is_kept).map(|(field, _)| *field).collect();
    lost.is_empty().ok_or_else(|| CodecError(format!("it loses {}", lost.join(" and "))))
}
