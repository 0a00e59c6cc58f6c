//! `write`, `query` and `subscribe`: an application's commands and queries, in JSON.

use std::fmt;
use std::io::{self, Read, Write};
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use openconsensus::{ClusterId, Freshness, Index};
use openconsensus_network_grpc::cluster::{format_id, parse_id};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::{ClientArgs, Run, parse_seconds};
use crate::client::{Connection, EncodedSubscription, Target};
use crate::process::outcome::{Exit, Failure, Result, inert, say, unless_closed};
use crate::proto::data::{Applied, Encoding, Payload};
use crate::{Application, ClientError, CommandOf, Program};

/// `write`.
#[derive(Clone, Debug, Args)]
pub struct WriteArgs<A: Application> {
    #[command(flatten)]
    client: ClientArgs<A>,
    #[command(flatten)]
    input: Input,
    /// Print an object with the response and a position for `query --entry`
    #[arg(long)]
    position: bool,
}

/// `query`.
#[derive(Clone, Debug, Args)]
pub struct QueryArgs<A: Application> {
    #[command(flatten)]
    client: ClientArgs<A>,
    #[command(flatten)]
    input: Input,
    /// A lease read: linearizable without a quorum round, while clock drift stays within its bound
    #[arg(long, group = "freshness")]
    lease: bool,
    /// Accept a state that is stale by up to this long
    #[arg(long, group = "freshness", value_name = "SECONDS", value_parser = parse_seconds)]
    within: Option<Duration>,
    /// Accept any state that contains this position or log index. A restored or recovered cluster needs a
    /// position
    #[arg(long, group = "freshness", value_name = "INDEX[@CLUSTER_ID]")]
    entry: Option<Position>,
    /// Read the local state of the first endpoint, however stale. It needs no quorum
    #[arg(long, group = "freshness")]
    local: bool,
    /// Print an object with the output and its position, for `subscribe --after`
    #[arg(long)]
    position: bool,
}

/// `subscribe`.
#[derive(Clone, Debug, Args)]
pub struct SubscribeArgs<A: Application> {
    #[command(flatten)]
    client: ClientArgs<A>,
    /// Start after this position or log index instead of now. A restored or recovered cluster needs a
    /// position
    #[arg(long, value_name = "INDEX[@CLUSTER_ID]")]
    after: Option<Position>,
}

#[derive(Clone, Debug, Args)]
struct Input {
    /// The value in JSON, or - for standard input
    #[arg(value_name = "JSON", allow_negative_numbers = true)]
    value: String,
    /// The most bytes to read from standard input
    #[arg(long, default_value_t = 64 << 20, value_name = "BYTES")]
    stdin_bytes: u64,
}

/// A log index, and optionally its cluster: `INDEX` or `INDEX@CLUSTER_ID`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Position {
    /// The log index.
    pub index: Index,
    /// The cluster in which the index is valid.
    pub cluster: Option<ClusterId>,
}

impl Position {
    /// The position of `index` in the cluster of `connection`.
    pub fn of(index: Index, connection: &Connection) -> Self {
        Self { index, cluster: connection.cluster_id() }
    }
}

impl FromStr for Position {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (index, cluster) = text.split_once('@').map_or((text, None), |(index, id)| (index, Some(id)));
        Ok(Self {
            index: index.parse().map_err(|_| format!("{index:?} is not a log index"))?,
            cluster: cluster.map(parse_id).transpose().map_err(|error| error.to_string())?,
        })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.index)?;
        self.cluster.map_or(Ok(()), |id| write!(f, "@{}", format_id(id)))
    }
}

impl<P: Program> ClientArgs<P> {
    /// As [`client`](Self::client), restricted to the cluster of `position`, which is the value of `flag`.
    ///
    /// # Errors
    ///
    /// The certificates cannot be used, or `--cluster-id` names another cluster.
    pub fn client_at(&self, flag: &str, position: Option<Position>) -> Result<P::Client> {
        let admin = self.admin()?;
        let connection = match position.and_then(|position| position.cluster) {
            Some(id) if admin.cluster_id().is_some_and(|pinned| pinned != id) => {
                return Err(Failure::usage(format!("{flag} and --cluster-id name different clusters")));
            }
            Some(id) => Connection::with_cluster_id(&admin, id),
            None => {
                // The pin changes with a restore, so it does not say where a stored index is from.
                admin.forget_indexes();
                Connection::clone(&admin)
            }
        };
        Ok(connection.into())
    }
}

impl Input {
    /// The JSON text, if it is a valid `T`.
    fn read<T: Serialize + DeserializeOwned>(self, what: &str) -> Result<Payload> {
        let (mut data, limit) = (self.value.into_bytes(), self.stdin_bytes);
        let is_stdin = data == b"-";
        if is_stdin {
            data.clear();
            if limit < io::stdin().take(limit.saturating_add(1)).read_to_end(&mut data)? as u64 {
                return Err(Failure::refused(format!("the {what} is too large: --stdin-bytes is {limit}")));
            }
        }
        // Windows tools begin a file with a byte-order mark.
        match data[..] {
            [0xEF, 0xBB, 0xBF, ..] => drop(data.drain(..3)),
            [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] => {
                return Err(Failure::usage(format!("the {what} is in UTF-16: save it as UTF-8")));
            }
            _ => {}
        }
        let payload = Payload { data: data.into(), ..Payload::default() };
        payload.check_json::<T>().map_err(|error| {
            let is_json = serde_json::from_slice::<IgnoredAny>(&payload.data).is_ok();
            let hint = if is_json {
                ""
            } else if is_stdin {
                "; it must be JSON"
            } else {
                r#"; it must be JSON, quoted for the shell, as in '"a"'"#
            };
            Failure::usage(format!("invalid {what}: {error}{hint}"))
        })?;
        Ok(payload)
    }
}

/// Applies a command exactly once, and prints its response.
///
/// # Errors
///
/// The JSON is not a command, or those of the client.
pub async fn write<A: Application>(args: WriteArgs<A>) -> Result<Exit> {
    let (client, command) = (args.client.client()?, args.input.read::<CommandOf<A>>("command")?);
    let written = client.write_encoded(vec![command], Encoding::Json).await?;
    let response = text(written.responses.first()).map_err(ClientError::unreadable_response)?;
    print("response", response, args.position.then(|| Position::of(written.index, &client)))
}

/// Evaluates a query, by default a linearizable one, and prints its output.
///
/// # Errors
///
/// The JSON is not a query, or those of the client.
pub async fn query<A: Application>(args: QueryArgs<A>) -> Result<Exit> {
    let freshness = match (args.within, args.entry) {
        (Some(age), _) => Freshness::Within(age),
        (_, Some(entry)) => Freshness::Entry(entry.index),
        _ if args.lease => Freshness::LatestByLease,
        _ if args.local => Freshness::Local,
        _ => Freshness::Latest,
    };
    let (client, query) =
        (args.client.client_at("--entry", args.entry)?, args.input.read::<A::Query>("query")?);
    let target = if args.local { Target::Only(args.client.first_endpoint()) } else { Target::Any };
    let (output, index) = client.query_encoded(target, query, Encoding::Json, freshness).await?;
    let output = text(Some(&output)).map_err(Failure::negative)?;
    print("output", output, args.position.then(|| Position::of(index, &client)))
}

/// Prints a line for each applied command, until it is interrupted or its output is closed.
///
/// # Errors
///
/// Those of the subscription. A gap exits as [`Exit::Refused`].
pub async fn subscribe<A: Application>(args: SubscribeArgs<A>) -> Result<Exit> {
    let client = args.client.client_at("--after", args.after)?;
    print_commands(Connection::clone(&client), args.after.map(|position| position.index)).await
}

fn print_commands(client: Connection, after: Option<Index>) -> Run {
    Box::pin(async move {
        let mut subscription = EncodedSubscription::start(&client, after, Encoding::Json).await?;
        let format = |Applied { index, timestamp_ms, command, response }: &Applied| {
            let (command, response) = (text(command.as_ref())?, text(response.as_ref())?);
            let position = Position::of(*index, &client);
            Ok(format!(
                r#"{{"index":{index},"position":"{position}","timestamp_ms":{timestamp_ms},"command":{command},"response":{response}}}"#
            ))
        };
        loop {
            let line = subscription.next(format).await?;
            let mut out = io::stdout().lock();
            if !unless_closed(writeln!(out, "{}", inert(line)).and_then(|()| out.flush()))? {
                return Ok(Exit::Done);
            }
        }
    })
}

/// The node's JSON is printed as it is, so that fields which this program does not know appear too.
fn text(payload: Option<&Payload>) -> Result<&str, String> {
    str::from_utf8(payload.ok_or("the payload is missing")?.bytes()?).map_err(|error| error.to_string())
}

fn print(key: &str, json: &str, position: Option<Position>) -> Result<Exit> {
    match position {
        Some(position) => say!(r#"{{"index":{},"position":"{position}","{key}":{json}}}"#, position.index)?,
        None => say!("{json}")?,
    }
    Ok(Exit::Done)
}
