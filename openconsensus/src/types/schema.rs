//! `Schema`: the versions of an application's commands that a program supports.

use std::borrow::Cow;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use super::codec_error::CodecError;

const NAME_BYTES_MAX: usize = 64;

/// An application's name and the range of its schema versions that one build supports. Declare it as
/// [`TypeConfig::SCHEMA`](crate::TypeConfig::SCHEMA).
///
/// A network carries it as text, such as `orders/1-2`: see `Display` and `FromStr`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(alias = "cluster version")]
pub struct Schema {
    name: Cow<'static, str>,
    oldest: u32,
    newest: u32,
}

/// Two nodes have no schema version in common, or run different applications.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "it has schema {peer}, this node has schema {local}; run builds of one application with a schema version in common"
)]
pub struct SchemaMismatch {
    local: Schema,
    peer: Schema,
}

impl Schema {
    /// The schema of a program that declares none: version 1 of any application.
    pub const UNDECLARED: Self = Self::new("undeclared", 1..=1);

    /// The schema of a build that applies commands up to the end of `versions`, and works with peers from its
    /// start on.
    ///
    /// # Panics
    ///
    /// Unless the name is 1 to 64 visible ASCII characters, and `versions` is not empty and starts at 1 or
    /// above. In a constant this is a compile error.
    pub const fn new(name: &'static str, versions: RangeInclusive<u32>) -> Self {
        let (oldest, newest) = (*versions.start(), *versions.end());
        assert!(
            is_valid(name, oldest, newest),
            "a schema needs a name of 1 to 64 ASCII characters without spaces, and versions from 1 on, such as 1..=2"
        );
        Self { name: Cow::Borrowed(name), oldest, newest }
    }

    /// The application's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The oldest version that a peer may be limited to.
    #[inline]
    pub const fn oldest(&self) -> u32 {
        self.oldest
    }

    /// The newest version whose commands the build applies.
    #[inline]
    pub const fn newest(&self) -> u32 {
        self.newest
    }

    /// Checks that a node with this schema may talk to `peer`. A network calls it before it delivers any
    /// message.
    ///
    /// # Errors
    ///
    /// The names differ, or the ranges do not overlap.
    pub fn check_peer(&self, peer: &Self) -> Result<(), SchemaMismatch> {
        let names_match = self.name == peer.name || *self == Self::UNDECLARED || *peer == Self::UNDECLARED;
        if names_match && self.oldest.max(peer.oldest) <= self.newest.min(peer.newest) {
            return Ok(());
        }
        Err(SchemaMismatch { local: self.clone(), peer: peer.clone() })
    }

    /// Fails if data of this version is too new.
    pub(crate) fn check_reads(&self, version: u32) -> Result<(), CodecError> {
        if version <= self.newest {
            return Ok(());
        }
        Err(CodecError(format!("schema version {version} is required, and this program has schema {self}")))
    }
}

const fn is_valid(name: &str, oldest: u32, newest: u32) -> bool {
    let mut rest = name.as_bytes();
    while let [b'!'..=b'~', others @ ..] = rest {
        rest = others;
    }
    rest.is_empty() && !name.is_empty() && name.len() <= NAME_BYTES_MAX && 1 <= oldest && oldest <= newest
}

impl fmt::Display for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}-{}", self.name, self.oldest, self.newest)
    }
}

impl FromStr for Schema {
    type Err = CodecError;

    fn from_str(text: &str) -> Result<Self, CodecError> {
        let parse = || {
            let (name, versions) = text.rsplit_once('/')?;
            let (oldest, newest) = versions.split_once('-')?;
            let (oldest, newest) = (oldest.parse().ok()?, newest.parse().ok()?);
            is_valid(name, oldest, newest).then(|| Self { name: name.to_owned().into(), oldest, newest })
        };
        parse().ok_or_else(|| CodecError(format!("{text:?} is not a schema such as \"orders/1-2\"")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_need_the_same_name_and_a_common_version() {
        for (local, peer, is_compatible) in [
            ("orders/1-2", "orders/2-3", true),
            ("orders/1-1", "orders/2-3", false),
            ("orders/1-2", "bills/1-2", false),
            ("orders/1-2", "undeclared/1-1", true),
            ("orders/2-2", "undeclared/1-1", false),
        ] {
            let [local, peer] = [local, peer].map(|text| text.parse::<Schema>().unwrap());
            assert_eq!(local.check_peer(&peer).is_ok(), is_compatible, "{local} with {peer}");
            assert_eq!(peer.check_peer(&local).is_ok(), is_compatible, "{peer} with {local}");
        }
    }

    #[test]
    fn only_valid_schemas_parse() {
        let schema = Schema::new("acme/order-book", 2..=30);
        assert_eq!(schema.to_string().parse(), Ok(schema));
        for text in ["", "a", "/1-1", "a/1", "a/0-1", "a/2-1", "a b/1-1", "a/1-99999999999"] {
            assert!(text.parse::<Schema>().is_err(), "{text}");
        }
    }
}
