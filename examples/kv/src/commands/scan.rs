//! `kv scan`, and the flags that select a key range.

use std::io::{self, Write as _};

use clap::Args;

use crate::cli::ClientArgs;
use crate::client::ScanPages;
use crate::format::{Format, escape, hex};
use crate::outcome::{Exit, Result, unless_closed};

/// `kv scan`.
#[derive(Clone, Debug, Args)]
pub struct ScanArgs {
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    range: RangeArgs,
    /// Maximum number of keys; 0 for all
    #[arg(long, default_value_t = 0)]
    limit: u64,
    /// Print values in hexadecimal
    #[arg(long, conflicts_with = "json")]
    hex: bool,
    /// Read the possibly stale local state of the first endpoint
    #[arg(long)]
    local: bool,
    /// Print a JSON object for each key
    #[arg(long)]
    json: bool,
}

/// The flags that select a key range.
#[derive(Clone, Debug, Default, Args)]
pub struct RangeArgs {
    /// Only keys with this prefix
    #[arg(long, conflicts_with_all = ["start", "end"])]
    prefix: Option<String>,
    /// Start at this key
    #[arg(long)]
    start: Option<String>,
    /// Only keys before this one
    #[arg(long)]
    end: Option<String>,
}

impl RangeArgs {
    /// The inclusive start and the exclusive end.
    pub fn bounds(&self) -> (String, Option<String>) {
        match &self.prefix {
            Some(prefix) => (prefix.clone(), after_prefix(prefix)),
            None => (self.start.clone().unwrap_or_default(), self.end.clone()),
        }
    }
}

/// Prints the keys of a range.
///
/// # Errors
///
/// Those of the client.
pub async fn scan(args: ScanArgs) -> Result<Exit> {
    let client = args.client.client()?;
    let (start, end) = args.range.bounds();
    let mut pages: ScanPages = if args.local {
        let node = args.client.first_endpoint();
        client.scan_pages_local(node, &start, end.as_deref(), args.limit).await?
    } else {
        client.scan_pages(&start, end.as_deref(), args.limit).await?
    };
    let mut out = io::BufWriter::new(io::stdout().lock());
    while let Some(page) = pages.next().await? {
        for (key, value) in page {
            let written = match (args.json, args.hex) {
                (true, _) => Format::Jsonl.write_line(&mut out, &key, &value),
                (false, true) => writeln!(out, "{}\t{}", escape(key.as_bytes()), hex(&value)),
                (false, false) => writeln!(out, "{}\t{}", escape(key.as_bytes()), escape(&value)),
            };
            if !unless_closed(written)? {
                return Ok(Exit::Done);
            }
        }
    }
    unless_closed(out.flush())?;
    Ok(Exit::Done)
}

/// The smallest key that is greater than every key with `prefix`, if there is one.
fn after_prefix(prefix: &str) -> Option<String> {
    let mut chars: Vec<char> = prefix.chars().collect();
    while let Some(last) = chars.pop() {
        // The range skips the surrogates. UTF-8 bytes sort in code point order.
        if let Some(next) = (last..=char::MAX).nth(1) {
            chars.push(next);
            return Some(chars.into_iter().collect());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_range_ends_at_next_prefix() {
        assert_eq!(after_prefix("ab").as_deref(), Some("ac"));
        assert_eq!(after_prefix("a\u{10ffff}").as_deref(), Some("b"));
        assert_eq!(after_prefix("\u{10ffff}"), None);
        assert_eq!(after_prefix(""), None);
        // The surrogates between these two are not characters.
        assert_eq!(after_prefix("\u{d7ff}").as_deref(), Some("\u{e000}"));
    }
}
