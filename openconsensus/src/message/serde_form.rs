//! The serde form of a message. It begins with a version, so that no release misreads the message of another.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::codec::form::OLD_PEER;
use crate::types::{Recipient, Term, TypeConfig};

use super::{Body, Message, Route};

/// Version 1 has no such field. A positional format finds its cluster id here.
const VERSION: u64 = 2;

/// Version 1 calls the content `body`, and so rejects this form.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Message")]
struct Form<R, B> {
    version: Version,
    recipient: Recipient,
    route: Option<R>,
    term: Term,
    content: B,
}

struct Version;

impl Serialize for Version {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(VERSION)
    }
}

impl<'de> Deserialize<'de> for Version {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match u64::deserialize(deserializer) {
            Ok(VERSION) => Ok(Self),
            Ok(later @ 3..=255) => Err(Error::custom(format_args!(
                "the message has version {later}, and this program reads {VERSION}: upgrade it"
            ))),
            Ok(_) | Err(_) => {
                Err(Error::custom(format_args!("the message has no version. If it is intact, {OLD_PEER}")))
            }
        }
    }
}

impl<C: TypeConfig> Serialize for Message<C>
where
    C::Command: Serialize,
    C::NodeId: Serialize,
    C::Node: Serialize,
{
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let &Self { recipient, route, term, ref body } = self;
        Form { version: Version, recipient, route, term, content: body }.serialize(serializer)
    }
}

impl<'de, C: TypeConfig> Deserialize<'de> for Message<C>
where
    C::Command: Deserialize<'de>,
    C::NodeId: Deserialize<'de>,
    C::Node: Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Form::<Route<C>, Body<C>> { version: Version, recipient, route, term, content } =
            Form::deserialize(deserializer)?;
        Ok(Self { recipient, route, term, body: content })
    }
}
