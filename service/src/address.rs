//! Parses addresses and node lists from the command line.
//!
//! A node's address is `host:port`, or `host:port/host:port` if it has separate ports for peers and clients.

use std::collections::BTreeMap;
use std::str::FromStr;

/// Validates a node address, and returns it. An IPv6 host must be in brackets.
///
/// # Errors
///
/// It is malformed. The message shows the expected form.
pub fn parse_address(text: &str) -> Result<String, String> {
    // The slashes of a URL do not separate two ports.
    let (peers, clients) = if text.contains("://") { (text, None) } else { split(text) };
    parse_port(peers)?;
    clients.map_or(Ok(String::new()), parse_port)?;
    Ok(text.to_owned())
}

/// Splits an address into its peer part and, if there is a separate port, its client part.
pub fn split(address: &str) -> (&str, Option<&str>) {
    address.split_once('/').map_or((address, None), |(peers, clients)| (peers, Some(clients)))
}

/// The `host:port` that clients connect to.
pub fn for_clients(address: &str) -> &str {
    let (peers, clients) = split(address);
    clients.unwrap_or(peers)
}

/// Validates a single `host:port`, and returns it.
///
/// # Errors
///
/// It is malformed. The message shows the expected form.
pub fn parse_port(text: &str) -> Result<String, String> {
    let invalid =
        |reason: &str| format!("{text:?} is not an address: {reason}; write host:port, as in 127.0.0.1:7001");
    if text.contains("://") {
        return Err(invalid("it is a URL"));
    }
    if text.trim() != text {
        return Err(invalid("it begins or ends with white space, such as the CR of a Windows line ending"));
    }
    if text.contains(|c: char| c.is_whitespace() || ",;".contains(c)) {
        return Err(invalid(
            "it has a space, comma or semicolon; a flag that takes several addresses needs commas between them",
        ));
    }
    if text.contains(['"', '\'']) {
        return Err(invalid("it has quotes, which the shell or the environment file did not remove"));
    }
    if text.contains(|c: char| !c.is_ascii_graphic()) {
        return Err(invalid("it has a control character, or one that is not ASCII"));
    }
    let missing = if text.parse::<u16>().is_ok() { "it has no host" } else { "it has no port" };
    let (host, port) = text.rsplit_once(':').ok_or_else(|| invalid(missing))?;
    if host.is_empty() {
        return Err(invalid("it has no host"));
    }
    if host.contains(':') && !(host.starts_with('[') && host.ends_with(']')) {
        return Err(invalid("an IPv6 host must be in brackets"));
    }
    if host.contains(|c: char| r"/=@#?$<>{}\".contains(c)) {
        return Err(invalid("the host contains invalid characters"));
    }
    port.parse::<u16>().map_err(|_| invalid("the port is not a number from 0 to 65535"))?;
    Ok(text.to_owned())
}

/// Validates an address that other nodes will connect to, and returns it.
///
/// # Errors
///
/// It is malformed or not [reachable](is_reachable).
pub fn parse_reachable(text: &str) -> Result<String, String> {
    let address = parse_address(text)?;
    if is_reachable(&address) {
        return Ok(address);
    }
    Err(format!("peers cannot connect to {address}: name a host and a port that they can reach"))
}

/// Parses the address override `host:port=host:port` into its two addresses.
///
/// # Errors
///
/// It is malformed. The message shows the expected form.
#[doc(alias = "parse_override")]
pub fn parse_detour(text: &str) -> Result<(String, String), String> {
    let invalid = || format!("{text:?} is not host:port=host:port, as in 10.0.0.2:7001=127.0.0.1:9002");
    let (from, to) = text.split_once('=').ok_or_else(invalid)?;
    Ok((parse_port(from)?, parse_port(to)?))
}

/// Parses a list whose items are separated by commas or white space.
///
/// # Errors
///
/// That of `parse`, or an item is empty. An unset variable leaves such a gap, and a shorter list may describe
/// another cluster.
pub fn parse_list<T>(text: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    if text.trim().is_empty() {
        return Err("the list is empty".into());
    }
    if text.split(',').any(|item| item.trim().is_empty()) {
        return Err(format!("{text:?} has an empty item: add the missing one, or remove its comma"));
    }
    let text = text.split('=').map(str::trim).collect::<Vec<_>>().join("=");
    text.split(',').flat_map(str::split_whitespace).map(parse).collect()
}

/// Whether other nodes can connect to `address`: it has neither port 0 nor a wildcard host.
pub fn is_reachable(address: &str) -> bool {
    !has_any_port(address) && !is_any_host(address)
}

/// Whether `address` has port 0, for which the operating system picks a free port.
pub fn has_any_port(address: &str) -> bool {
    address.split('/').any(|part| part.ends_with(":0"))
}

/// Whether only its own machine can reach `address`.
pub(crate) fn is_loopback(address: &str) -> bool {
    address.starts_with("localhost:")
        || split(address).0.parse().is_ok_and(|address: std::net::SocketAddr| address.ip().is_loopback())
}

/// Whether `address` has a wildcard host: `0.0.0.0` or `[::]`.
pub fn is_any_host(address: &str) -> bool {
    address.split('/').any(|part| {
        let host = part.rsplit_once(':').map_or(part, |(host, _)| host);
        matches!(host, "0.0.0.0" | "[::]")
    })
}

/// One node: `id=host:port`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// The node id.
    pub id: u64,
    /// The address that peers and clients connect to.
    pub address: String,
}

impl FromStr for NodeAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (id, address) = text
            .split_once('=')
            .ok_or_else(|| format!("{text:?} is not id=host:port, as in 1=127.0.0.1:7001"))?;
        let id = id
            .trim()
            .parse()
            .map_err(|_| format!("{id:?} is not the id of a node: a number from 0 to {}", u64::MAX))?;
        Ok(Self { id, address: parse_reachable(address.trim())? })
    }
}

/// A list of nodes, such as the initial members: `1=host:port,2=host:port,...`. Ids and addresses are unique.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeList(pub BTreeMap<u64, String>);

impl FromStr for NodeList {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Err("the list is empty: name every node, as in 1=127.0.0.1:7001,2=127.0.0.1:7002".into());
        }
        let mut nodes = BTreeMap::new();
        for NodeAddress { id, address } in parse_list(text, str::parse)? {
            if let Some((other, _)) = nodes.iter().find(|(_, known)| **known == address) {
                return Err(format!(
                    "nodes {other} and {id} have the same address {address}: each needs its own"
                ));
            }
            if let Some(known) = nodes.insert(id, address.clone()) {
                return Err(format!(
                    "node {id} is named twice, at {known} and at {address}: list each id once"
                ));
            }
        }
        Ok(Self(nodes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_host_and_port() {
        for valid in ["127.0.0.1:7001", "node-1.example:80", "[::1]:7001", "localhost:0", "a:1/b:2"] {
            assert_eq!(parse_address(valid).as_deref(), Ok(valid));
        }
        for invalid in [
            "",
            "7001",
            ":7001",
            "host:",
            "host:70000",
            "::1:7001",
            "http://host:1",
            "a b:1",
            "a,b:1",
            "a:1/",
            "a:1/b:2/c:3",
        ] {
            assert!(parse_address(invalid).unwrap_err().contains("host:port"), "{invalid}");
        }
    }

    #[test]
    fn an_invalid_address_is_blamed_on_its_real_fault() {
        for (invalid, expected) in [
            ("7001", "no host"),
            ("a:1 b:2", "commas between them"),
            ("a:1;b:2", "commas between them"),
            ("a:1,b:2", "commas between them"),
            ("a:1\r", "line ending"),
            ("\"a:1\"", "quotes"),
            ("\x1bca:1", "control character"),
            ("\u{feff}a:1", "not ASCII"),
            ("${HOST}:1", "invalid characters"),
        ] {
            let error = parse_address(invalid).unwrap_err();
            assert!(error.contains(expected) && !error.contains(char::is_control), "{invalid:?}: {error}");
        }
    }

    #[test]
    fn lists_are_separated_by_commas_or_white_space_and_have_no_gaps() {
        for list in ["a:1,b:2", "a:1 b:2", " a:1 ,\tb:2\r", "a:1\r\nb:2\r\n"] {
            assert_eq!(parse_list(list, parse_address).unwrap(), ["a:1", "b:2"], "{list:?}");
        }
        for list in ["", "\r", "a:1,", ",a:1", "a:1, ,b:2"] {
            assert!(parse_list(list, parse_address).unwrap_err().contains("empty"), "{list:?}");
        }
        assert_eq!("1 = a:1 2=b:2\r".parse::<NodeList>(), "1=a:1,2=b:2".parse());
    }

    #[test]
    fn peers_and_clients_may_have_separate_ports() {
        assert_eq!((split("a:1"), for_clients("a:1")), (("a:1", None), "a:1"));
        assert_eq!((split("a:1/b:2"), for_clients("a:1/b:2")), (("a:1", Some("b:2")), "b:2"));
        assert!(is_reachable("a:1/b:2"));
        for unreachable in ["a:1/b:0", "a:0/b:2", "a:1/0.0.0.0:2", "[::]:1/b:2"] {
            assert!(!is_reachable(unreachable), "{unreachable}");
        }
    }

    #[test]
    fn node_list_rejects_duplicate_and_malformed_entries() {
        let list: NodeList = "2=b:2,1=a:1".parse().unwrap();
        assert_eq!(list.0, BTreeMap::from([(1, "a:1".to_owned()), (2, "b:2".to_owned())]));
        for (invalid, expected) in [
            ("", "empty"),
            (" ", "empty"),
            ("1=a:1,", "an empty item"),
            ("1=a:1,1=b:2", "node 1 is named twice"),
            ("1=a:1,2=a:1", "nodes 1 and 2 have the same address a:1"),
            ("x=a:1", "not the id of a node"),
            ("1=a", "has no port"),
            ("1=0.0.0.0:1", "peers cannot connect"),
            ("1=a:0", "peers cannot connect"),
        ] {
            let error = invalid.parse::<NodeList>().unwrap_err();
            assert!(error.contains(expected), "{invalid}: {error}");
        }
    }
}
