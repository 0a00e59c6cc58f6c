//! `Subscription`: the applied commands of a cluster, once and in order.

use std::fmt;
use std::marker::PhantomData;

use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use openconsensus::{ClusterId, Index, LogTime};
use openconsensus_network_grpc::cluster::format_id;

use super::data::path;
use super::{ClientError, Connection, Feed, Page, Parts, Safety, Target};
use crate::process::outcome::Failure;
use crate::proto::data::{self, Encoding, SubscribeRequest, SubscribeResponse};
use crate::{Application, CommandOf, ResponseOf};

/// Yields every applied command once and in log order, across failovers and restarts of nodes. It never skips
/// one: if no node can continue, it reports a [`Gap`]. Made by
/// [`Client::subscribe`](crate::Client::subscribe).
pub struct Subscription<A> {
    encoded: EncodedSubscription,
    application: PhantomData<fn() -> A>,
}

/// An applied command. A retry that its session has dropped is none.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Applied<C, R> {
    /// Its log index. Indexes grow, but are not consecutive.
    pub index: Index,
    /// The leader's timestamp, as the state machine saw it.
    pub timestamp: LogTime,
    /// The command.
    pub command: C,
    /// Its response.
    pub response: R,
}

/// Why a subscription yields no command. It stays at its position, and the next call tries again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SubscribeError {
    /// The next commands are not available. Query the state with
    /// [`query_indexed`](crate::Client::query_indexed), and subscribe after that index.
    #[error("{0}; query the state, and subscribe after the index of that query")]
    Gap(Gap),
    /// The next command or its response does not fit this program's types. Upgrade it, or subscribe after
    /// `index` to skip it.
    #[error("cannot decode the command at index {index}: {reason}")]
    #[non_exhaustive]
    Undecodable {
        /// The command's log index.
        index: Index,
        /// What is wrong.
        reason: String,
    },
    /// No node could serve the subscription.
    #[error(transparent)]
    Client(#[from] ClientError),
}

/// Why a subscription cannot continue without missing commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Gap {
    /// Each reachable endpoint has evicted the next commands, or has crashed or installed a snapshot since.
    #[error("the commands after index {after} are no longer retained, only those after {oldest}")]
    #[non_exhaustive]
    NotRetained {
        /// The position of the subscription.
        after: Index,
        /// The earliest position that one of the nodes could serve.
        oldest: Index,
    },
    /// The position is not committed, so it belongs to another cluster.
    #[error("index {after} is beyond the last committed entry, {last}: the cluster may have been restored")]
    #[non_exhaustive]
    Ahead {
        /// The position of the subscription.
        after: Index,
        /// The last committed entry.
        last: Index,
    },
    /// The endpoints belong to another cluster, usually after a restore or recovery. Commands that were
    /// yielded may be undone. Continue with the client that
    /// [`with_cluster_id`](crate::Client::with_cluster_id) returns.
    #[error("the endpoints belong to another cluster, {}: it may have been restored or recovered", format_id(*cluster))]
    #[non_exhaustive]
    ClusterChanged {
        /// The id of that cluster.
        cluster: ClusterId,
    },
}

impl<A: Application> Subscription<A> {
    pub(super) async fn start(connection: &Connection, after: Option<Index>) -> Result<Self, SubscribeError> {
        let encoded = EncodedSubscription::start(connection, after, Encoding::MessagePack).await?;
        Ok(Self { encoded, application: PhantomData })
    }

    /// Waits for the next command. Cancel-safe.
    ///
    /// # Errors
    ///
    /// See [`SubscribeError`]. An idle cluster is no error, but one without a quorum is.
    pub async fn next(&mut self) -> Result<Applied<CommandOf<A>, ResponseOf<A>>, SubscribeError> {
        let decode = |applied: &data::Applied| {
            Ok(Applied {
                index: applied.index,
                timestamp: LogTime::from_millis(applied.timestamp_ms),
                command: applied.command.clone().unwrap_or_default().parse(Encoding::MessagePack)?,
                response: applied.response.clone().unwrap_or_default().parse_result()?,
            })
        };
        self.encoded.next(decode).await
    }

    /// The index up to which all commands have been yielded. Subscribe after it to resume.
    pub fn position(&self) -> Index {
        self.encoded.0.upto().expect("the first response has an index")
    }
}

impl<A> fmt::Debug for Subscription<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Subscription").field(&self.encoded.0).finish()
    }
}

impl From<SubscribeError> for Failure {
    fn from(error: SubscribeError) -> Self {
        match error {
            SubscribeError::Client(error) => error.into(),
            SubscribeError::Gap(_) => Self::refused(error),
            SubscribeError::Undecodable { .. } => Self::negative(error),
        }
    }
}

/// A subscription without the application's types.
pub(crate) struct EncodedSubscription(Feed<SubscribeResponse, SubscribeError>);

impl EncodedSubscription {
    pub(crate) async fn start(
        connection: &Connection,
        after: Option<Index>,
        encoding: Encoding,
    ) -> Result<Self, SubscribeError> {
        let opener = connection.clone();
        let mut feed = Feed::new(connection.clone(), after, move |after| {
            let cluster_id = opener.cluster_of(after);
            open(opener.clone(), SubscribeRequest { after, encoding: encoding.into(), cluster_id }).boxed()
        });
        feed.start().await?;
        Ok(Self(feed))
    }

    /// Stays at a command that `decode` rejects.
    pub(crate) async fn next<T>(
        &mut self,
        decode: impl FnOnce(&data::Applied) -> Result<T, String>,
    ) -> Result<T, SubscribeError> {
        let applied = self.0.next().await?;
        decode(&applied).map_err(|reason| {
            let index = applied.index;
            self.0.put_back(applied);
            SubscribeError::Undecodable { index, reason }
        })
    }
}

// A gap in the middle of a stream is an empty page. The stream then ends, and opening the next one reports
// the gap.
impl Page for SubscribeResponse {
    type Entry = data::Applied;

    fn index(entry: &data::Applied) -> Index {
        entry.index
    }

    fn into_entries(self) -> (Vec<data::Applied>, Index) {
        (self.commands, self.upto)
    }
}

type Stream = Parts<SubscribeResponse>;

/// Opens a stream at any node that has the commands.
async fn open(connection: Connection, request: SubscribeRequest) -> Result<Stream, SubscribeError> {
    let gap = match open_at(&connection, Target::Any, &request).await {
        Ok(Ok(stream)) => return Ok(stream),
        Ok(Err(gap)) => gap,
        Err(error @ ClientError::Refused(_)) => {
            let changed = |cluster| SubscribeError::Gap(Gap::ClusterChanged { cluster });
            return Err(other_cluster(&connection).await.map_or(error.into(), changed));
        }
        Err(error) => return Err(error.into()),
    };
    let data::Gap { after, mut oldest, last } = gap;
    if last < after && oldest <= after {
        return Err(SubscribeError::Gap(Gap::Ahead { after, last }));
    }
    // That node may have restarted, while others have the commands.
    let brief = connection.with_timeout(connection.attempt_timeout());
    let addresses = connection.addresses();
    let mut attempts = FuturesUnordered::new();
    for address in &addresses {
        attempts.push(open_at(&brief, Target::Only(address), &request));
    }
    while let Some(attempt) = attempts.next().await {
        match attempt {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(gap)) => oldest = oldest.min(gap.oldest),
            Err(_) => {}
        }
    }
    Err(SubscribeError::Gap(Gap::NotRetained { after, oldest }))
}

async fn open_at(
    connection: &Connection,
    target: Target<'_>,
    request: &SubscribeRequest,
) -> Result<Result<Stream, data::Gap>, ClientError> {
    let plan = connection.plan(target, Safety::Read);
    let stream: Stream = connection.stream(plan, &path("Subscribe"), request).await?;
    Ok(stream.first().and_then(|first| first.gap).map_or(Ok(stream), Err))
}

/// The cluster of the endpoints, if none of them is in the client's cluster.
async fn other_cluster(connection: &Connection) -> Option<ClusterId> {
    let own = connection.cluster_id()?;
    let mut probes = Vec::new();
    for address in connection.endpoints() {
        probes.push(tokio::time::timeout(connection.attempt_timeout(), connection.probe(address)));
    }
    let ids: Vec<_> = join_all(probes).await.into_iter().filter_map(|probe| probe.ok()??.1).collect();
    ids.first().copied().filter(|_| !ids.contains(&own))
}
