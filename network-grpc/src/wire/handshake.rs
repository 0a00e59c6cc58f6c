//! The `Hello` that starts every call. It names the sender, recipient, cluster, wire version and codec.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use openconsensus::{CodecError, EntryCodec, TypeConfig};
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Extensions, Status};

use crate::config::GrpcConfig;
use crate::connection::connector::Connector;
use crate::connection::dns::TcpConnector;
use crate::connection::endpoint::{self, ConnectError};
use crate::proto;
use crate::receive::admission::Caller;
use crate::wire::versions::{self, WIRE_VERSION};

type Resolver<C> = Arc<dyn Fn(<C as TypeConfig>::NodeId, &str) -> Option<String> + Send + Sync>;

/// The identity and connection settings of this node.
pub(crate) struct LocalNode<C: TypeConfig> {
    pub(crate) config: GrpcConfig,
    pub(crate) connector: Arc<dyn Connector>,
    resolver: Mutex<Option<Resolver<C>>>,
    /// Whether it compresses what it sends, for peers that can decompress.
    pub(crate) compresses: AtomicBool,
    pub(crate) id: C::NodeId,
    id_bytes: Bytes,
    codec: &'static str,
}

impl<C: TypeConfig> LocalNode<C> {
    pub(crate) fn new<K: EntryCodec<C>>(
        config: GrpcConfig,
        connector: Option<Arc<dyn Connector>>,
        id: C::NodeId,
    ) -> Result<Self, CodecError> {
        let mut id_bytes = Vec::new();
        K::encode_node_id(&id, &mut id_bytes)?;
        let connector = connector.unwrap_or_else(|| Arc::new(TcpConnector::default()));
        Ok(Self {
            config,
            connector,
            resolver: Mutex::new(None),
            compresses: AtomicBool::new(false),
            id,
            id_bytes: id_bytes.into(),
            codec: K::NAME,
        })
    }

    pub(crate) fn resolver(&self) -> MutexGuard<'_, Option<Resolver<C>>> {
        self.resolver.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn compresses(&self) -> bool {
        self.compresses.load(Ordering::Relaxed)
    }

    /// The address to dial for a peer that the membership lists at `address`.
    pub(crate) fn resolve(&self, peer: C::NodeId, address: &str) -> String {
        let resolver = self.resolver().clone();
        resolver.and_then(|resolver| resolver(peer, address)).unwrap_or_else(|| address.to_owned())
    }

    /// Connects to a peer.
    pub(crate) async fn connect(&self, peer: C::NodeId, address: &str) -> Result<Channel, ConnectError> {
        endpoint::connect(&self.config, self.connector.clone(), peer.to_string(), address).await
    }

    /// A `Hello` for `recipient`. Each has a new `sender_process`, and a call replaces only calls with the
    /// same value.
    pub(crate) fn hello(&self, recipient: C::NodeId) -> proto::Hello {
        proto::Hello {
            wire_version: WIRE_VERSION,
            cluster: self.config.cluster.clone(),
            codec: self.codec.into(),
            sender_id: self.id.to_string(),
            recipient_id: recipient.to_string(),
            sender: self.id_bytes.clone(),
            sender_process: fastrand::u64(..),
        }
    }

    /// Validates a peer's `Hello`, also against its certificate, and returns its id. An error names the
    /// received and the expected value.
    pub(crate) fn check<K: EntryCodec<C>>(
        &self,
        hello: Option<proto::Hello>,
        metadata: &MetadataMap,
        connection: &Extensions,
    ) -> Result<C::NodeId, Status> {
        let Some(hello) = hello else {
            return Err(Status::invalid_argument("the first request of a call must carry a Hello"));
        };
        self.check_compatible(&hello, metadata).map_err(|mismatch| {
            Status::failed_precondition(format!(
                "node {} rejects node {}: {mismatch}",
                self.id, hello.sender_id
            ))
        })?;
        Caller::check_peer(connection, &hello.sender_id)?;
        let id = K::decode_node_id(hello.sender).map_err(|error| {
            Status::invalid_argument(format!("the sender {:?} cannot be decoded: {error}", hello.sender_id))
        })?;
        if id.to_string() != hello.sender_id {
            return Err(Status::invalid_argument(format!(
                "the sender calls itself {:?} but its encoded id is {id}",
                hello.sender_id
            )));
        }
        Ok(id)
    }

    /// Checks the version first, because it defines the other fields. Checks the cluster before the
    /// recipient, because ids are unique only within a cluster.
    fn check_compatible(&self, hello: &proto::Hello, metadata: &MetadataMap) -> Result<(), String> {
        versions::negotiate(&C::SCHEMA, metadata, hello.wire_version)?;
        if hello.cluster != self.config.cluster {
            return Err(format!(
                "it belongs to cluster {:?}, this node to cluster {:?}; check the addresses and the cluster name of \
                 both",
                hello.cluster, self.config.cluster
            ));
        }
        let me = self.id.to_string();
        if hello.recipient_id != me {
            return Err(format!(
                "it wants to reach node {0}, this is node {me}; correct the address of node {0}, or its data directory",
                hello.recipient_id
            ));
        }
        if hello.sender_id == me {
            return Err(format!(
                "it calls itself node {me}, which is this node; no two nodes may share an id"
            ));
        }
        if hello.codec != self.codec {
            return Err(format!(
                "it encodes commands as {:?}, this node as {:?}; run the same release of the application",
                hello.codec, self.codec
            ));
        }
        Ok(())
    }
}

impl<C: TypeConfig> fmt::Debug for LocalNode<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { config, id, codec, connector: _, id_bytes: _, resolver: _, compresses: _ } = self;
        f.debug_struct("LocalNode")
            .field("config", config)
            .field("id", id)
            .field("codec", codec)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;
    use crate::testing::Text;
    use openconsensus::PostcardCodec;

    fn local(id: u64) -> LocalNode<Text> {
        LocalNode::new::<PostcardCodec>(GrpcConfig::new("orders"), None, id).unwrap()
    }

    #[test]
    fn accepts_matching_hello() {
        let checked =
            local(2).check::<PostcardCodec>(Some(local(1).hello(2)), &MetadataMap::new(), &Extensions::new());
        assert_eq!(checked.unwrap(), 1);
    }

    #[test]
    fn rejects_mismatched_hello_naming_both_values() {
        type Mutation = fn(&mut proto::Hello);
        let cases: [(Mutation, [&str; 2]); 5] = [
            (|hello| hello.wire_version = 6, ["wire version 6", "wire version 9"]),
            (|hello| hello.cluster = "bills".into(), ["cluster \"bills\"", "cluster \"orders\""]),
            (|hello| hello.recipient_id = "3".into(), ["reach node 3", "this is node 2"]),
            (|hello| hello.codec = "other".into(), ["\"other\"", "\"postcard/2\""]),
            (|hello| hello.sender_id = "2".into(), ["node 2", "share an id"]),
        ];
        for (mutate, names) in cases {
            let mut hello = local(1).hello(2);
            mutate(&mut hello);
            let status = local(2)
                .check::<PostcardCodec>(Some(hello), &MetadataMap::new(), &Extensions::new())
                .unwrap_err();
            assert_eq!(status.code(), Code::FailedPrecondition);
            for name in names {
                assert!(status.message().contains(name), "{name} is missing from: {}", status.message());
            }
        }
    }

    #[test]
    fn rejects_malformed_hello() {
        type Mutation = fn(&mut proto::Hello);
        let cases: [(Mutation, &str); 2] = [
            (|hello| hello.sender = Bytes::from_static(&[0xff; 20]), "cannot be decoded"),
            (|hello| hello.sender_id = "4".into(), "its encoded id is 1"),
        ];
        for (mutate, text) in cases {
            let mut hello = local(1).hello(2);
            mutate(&mut hello);
            let status = local(2)
                .check::<PostcardCodec>(Some(hello), &MetadataMap::new(), &Extensions::new())
                .unwrap_err();
            assert_eq!(status.code(), Code::InvalidArgument);
            assert!(status.message().contains(text), "{text} is missing from: {}", status.message());
        }
        assert!(local(2).check::<PostcardCodec>(None, &MetadataMap::new(), &Extensions::new()).is_err());
    }
}
