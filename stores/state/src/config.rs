//! The bounds that the stores put on a type configuration.

use openconsensus::TypeConfig;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A [`TypeConfig`] whose types can be sent to the threads of a store. Functions that take a codec need
/// nothing more. Implemented automatically.
pub trait SendConfig:
    TypeConfig<Command: Send + Sync, Response: Send + Sync, NodeId: Send + Sync, Node: Send + Sync> + Send + Sync
{
}

impl<C> SendConfig for C where
    C: TypeConfig<Command: Send + Sync, Response: Send + Sync, NodeId: Send + Sync, Node: Send + Sync>
        + Send
        + Sync
{
}

/// A [`SendConfig`] whose types implement serde's traits. `MessagePackCodec` and `PostcardCodec` need this.
/// Implemented automatically.
pub trait StoredConfig:
    TypeConfig<
        Command: Serialize + DeserializeOwned + Send + Sync,
        Response: Serialize + DeserializeOwned + Send + Sync,
        NodeId: Serialize + DeserializeOwned + Send + Sync,
        Node: Serialize + DeserializeOwned + Send + Sync,
    > + Send
    + Sync
{
}

impl<C> StoredConfig for C
where
    C: TypeConfig + Send + Sync,
    C::Command: Serialize + DeserializeOwned + Send + Sync,
    C::Response: Serialize + DeserializeOwned + Send + Sync,
    C::NodeId: Serialize + DeserializeOwned + Send + Sync,
    C::Node: Serialize + DeserializeOwned + Send + Sync,
{
}
