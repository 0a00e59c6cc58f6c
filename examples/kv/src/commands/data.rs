//! `kv put`, `get`, `delete` and `cas`.

use std::io::{self, Read as _, Write as _};
use std::time::Duration;

use clap::Args;
use openconsensus::Freshness;
use openconsensus_service::unstable::cli::Position;
use serde_json::json;

use crate::cli::{ClientArgs, parse_seconds};
use crate::client::{Command, Response};
use crate::format::{escape, hex, json_value, unescape, unhex};
use crate::outcome::{Exit, Failure, Result, say, unless_closed};

#[derive(Clone, Debug, Args)]
struct KeyArgs {
    /// The key
    #[arg(value_parser = parse_key)]
    key: String,
    /// The key has backslash escapes, as `kv scan` prints them
    #[arg(long)]
    escaped: bool,
}

impl KeyArgs {
    fn parse(self) -> Result<String> {
        if !self.escaped {
            return Ok(self.key);
        }
        let bytes = unescape(self.key.as_bytes()).map_err(Failure::usage)?;
        String::from_utf8(bytes).map_err(|_| Failure::usage("the key is not UTF-8"))
    }
}

/// `kv put`.
#[derive(Clone, Debug, Args)]
pub struct PutArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    key: KeyArgs,
    /// The value; `-` to read it from standard input
    value: String,
    /// The value is given in hexadecimal
    #[arg(long)]
    hex: bool,
    /// Maximum bytes to read from standard input
    #[arg(long, default_value_t = 64 << 20, value_name = "BYTES")]
    stdin_bytes: u64,
    /// Fail instead of waiting when the leader is at its limit of uncommitted bytes
    #[arg(long)]
    no_wait: bool,
    /// Print the previous value as JSON
    #[arg(long)]
    json: bool,
}

/// `kv get`.
#[derive(Clone, Debug, Args)]
pub struct GetArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    key: KeyArgs,
    /// Print the value in hexadecimal
    #[arg(long, conflicts_with_all = ["raw", "json"])]
    hex: bool,
    /// Print only the bytes of the value, without a newline
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    #[command(flatten)]
    freshness: FreshnessArgs,
    /// Print the value as JSON
    #[arg(long)]
    json: bool,
}

/// The freshness of a read. The default is linearizable.
#[derive(Clone, Debug, Args)]
#[group(multiple = false)]
struct FreshnessArgs {
    /// Read the possibly stale local state of the first endpoint
    #[arg(long)]
    local: bool,
    /// Lease read, without a quorum round; needs `serve --lease-drift-ppm`
    #[arg(long)]
    lease: bool,
    /// Accept a value that is stale by at most this many seconds
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    within: Option<Duration>,
    /// Read locally once the node has applied this position or log index, as from `kv watch`. A restored or
    /// recovered cluster needs a position
    #[arg(long, value_name = "INDEX[@CLUSTER_ID]")]
    entry: Option<Position>,
}

impl FreshnessArgs {
    fn freshness(&self) -> Freshness {
        match self {
            Self { local: true, .. } => Freshness::Local,
            Self { lease: true, .. } => Freshness::LatestByLease,
            Self { within: Some(age), .. } => Freshness::Within(*age),
            Self { entry: Some(position), .. } => Freshness::Entry(position.index),
            _ => Freshness::Latest,
        }
    }
}

/// `kv delete`.
#[derive(Clone, Debug, Args)]
pub struct DeleteArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    key: KeyArgs,
    /// Print the previous value as JSON
    #[arg(long)]
    json: bool,
}

/// `kv cas`.
#[derive(Clone, Debug, Args)]
pub struct CasArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    key: KeyArgs,
    /// The value that the key must have
    #[arg(long, value_name = "VALUE", required_unless_present = "absent", conflicts_with = "absent")]
    expect: Option<String>,
    /// The key must be absent
    #[arg(long)]
    absent: bool,
    /// The value to set
    #[arg(long, value_name = "VALUE", required_unless_present = "delete", conflicts_with = "delete")]
    set: Option<String>,
    /// Remove the key
    #[arg(long)]
    delete: bool,
    /// Both values are given in hexadecimal
    #[arg(long)]
    hex: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

fn parse_key(text: &str) -> std::result::Result<String, String> {
    if text.is_empty() { Err("the key is empty".into()) } else { Ok(text.to_owned()) }
}

fn parse_value(text: String, is_hex: bool) -> Result<Vec<u8>> {
    if is_hex { unhex(&text).map_err(Failure::usage) } else { Ok(text.into_bytes()) }
}

/// Sets a key.
///
/// # Errors
///
/// Those of the client.
pub async fn put(args: PutArgs) -> Result<Exit> {
    let value = if args.value == "-" {
        let mut value = Vec::new();
        let limit = args.stdin_bytes;
        if limit < io::stdin().take(limit.saturating_add(1)).read_to_end(&mut value)? as u64 {
            return Err(Failure::refused(format!("the value is too large: --stdin-bytes is {limit}")));
        }
        if args.hex { unhex(String::from_utf8_lossy(&value).trim()).map_err(Failure::usage)? } else { value }
    } else {
        parse_value(args.value, args.hex)?
    };
    let (client, command) = (args.client.client()?, Command::Put { key: args.key.parse()?, value });
    let response =
        if args.no_wait { client.apply_at_once(command).await? } else { client.apply(command).await? };
    print_previous(&response, args.json)?;
    Ok(Exit::Done)
}

/// Removes a key.
///
/// # Errors
///
/// Those of the client.
pub async fn delete(args: DeleteArgs) -> Result<Exit> {
    let response = args.client.client()?.apply(Command::Delete { key: args.key.parse()? }).await?;
    print_previous(&response, args.json)?;
    Ok(Exit::Done)
}

fn print_previous(response: &Response, is_json: bool) -> Result<()> {
    let previous = match response {
        Response::Previous(previous) => json_value(previous.as_deref()),
        Response::Long { bytes, .. } => json!({ "value_bytes": bytes }),
        Response::Compared { .. } | Response::Batch(_) => return Err(not_understood(response)),
    };
    if is_json {
        say!("{}", json!({ "previous": previous }))?;
    }
    Ok(())
}

fn not_understood(response: &Response) -> Failure {
    Failure::negative(format!("done, but the response is not understood: {response:?}"))
}

/// Prints the value of a key.
///
/// # Errors
///
/// Those of the client, or [`Exit::Negative`] if the key is absent.
pub async fn get(args: GetArgs) -> Result<Exit> {
    let (key, client) = (args.key.parse()?, args.client.client_at("--entry", args.freshness.entry)?);
    let value = match args.freshness.freshness() {
        Freshness::Local => client.get_local(args.client.first_endpoint(), &key).await?,
        freshness => client.get_with(&key, freshness).await?,
    };
    if args.json {
        say!("{}", json_value(value.as_deref()))?;
        return Ok(if value.is_some() { Exit::Done } else { Exit::Negative });
    }
    let Some(value) = value else {
        return Err(Failure::negative(format!("the key {} is absent", escape(key.as_bytes()))));
    };
    if args.raw {
        let mut out = io::stdout().lock();
        unless_closed(out.write_all(&value).and_then(|()| out.flush()))?;
    } else if args.hex {
        say!("{}", hex(&value))?;
    } else {
        match std::str::from_utf8(&value) {
            Ok(text) => say!("{text}")?,
            Err(_) => say!("{}", escape(&value))?,
        }
    }
    Ok(Exit::Done)
}

/// Sets or removes a key if it has an expected value.
///
/// # Errors
///
/// Those of the client, or [`Exit::Negative`] if the key has a different value.
pub async fn cas(args: CasArgs) -> Result<Exit> {
    let expected = args.expect.map(|text| parse_value(text, args.hex)).transpose()?;
    let value = args.set.map(|text| parse_value(text, args.hex)).transpose()?;
    let command = Command::CompareAndSet { key: args.key.parse()?, expected, value };
    let response = args.client.client()?.apply(command).await?;
    let (set, actual, text) = match response {
        Response::Compared { set, actual: None } => (set, json_value(None), "the key is absent".to_owned()),
        Response::Compared { set, actual: Some(value) } => {
            (set, json_value(Some(&value)), format!("it is {}", escape(&value)))
        }
        Response::Long { set, bytes } => {
            (set, json!({ "value_bytes": bytes }), format!("it has {bytes} bytes"))
        }
        Response::Previous(_) | Response::Batch(_) => return Err(not_understood(&response)),
    };
    if args.json {
        say!("{}", json!({ "set": set, "actual": actual }))?;
        return Ok(if set { Exit::Done } else { Exit::Negative });
    }
    if set {
        return Ok(Exit::Done);
    }
    Err(Failure::negative(format!("not set, because the value differs: {text}")))
}
