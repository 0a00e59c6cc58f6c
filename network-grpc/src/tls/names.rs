//! The names in certificates.

use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::pki_types::{CertificateDer, DnsName, ServerName};
use tokio_rustls::rustls::server::ParsedCertificate;

/// An identity in a certificate, encoded as a DNS subject alternative name (SAN).
///
/// The names of node 3 and of clients of the cluster `orders`:
///
/// ```
/// use openconsensus_network_grpc::Subject;
///
/// assert_eq!(Subject::Node("3").dns_name("orders").unwrap(), "node-3.orders.openconsensus");
/// assert_eq!(Subject::AnyNode.dns_name("orders").unwrap(), "node.orders.openconsensus");
/// assert_eq!(Subject::Client.dns_name("orders").unwrap(), "client.orders.openconsensus");
/// ```
///
/// A node's certificate needs both node names, and the client name too if it is also used for client calls. If it has an
/// extended key usage, that must allow both server and client authentication.
#[doc(alias = "SAN")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject<'a> {
    /// The node with this id. Peers verify this name.
    Node(&'a str),
    /// Any node of the cluster. Clients verify this name.
    AnyNode,
    /// A client of the application's own services.
    Client,
}

impl Subject<'_> {
    /// The DNS name of this identity.
    ///
    /// # Errors
    ///
    /// The id or cluster name is too long or contains invalid characters.
    pub fn dns_name(self, cluster: &str) -> Result<String, String> {
        check_label("cluster", cluster)?;
        let role = match self {
            Self::Node(id) => {
                check_label("id", id)?;
                format!("node-{id}")
            }
            Self::AnyNode => "node".into(),
            Self::Client => "client".into(),
        };
        let name = format!("{role}.{cluster}.openconsensus");
        DnsName::try_from(name.as_str())
            .map_err(|_| format!("the name {name} is too long for a certificate"))?;
        Ok(name)
    }
}

/// Checks that a certificate names `subject`. The error lists the names that it has instead.
pub(super) fn check_certificate(
    certificate: &CertificateDer<'_>,
    subject: Subject<'_>,
    cluster: &str,
) -> Result<(), String> {
    let name = ServerName::try_from(subject.dns_name(cluster)?).map_err(|error| error.to_string())?;
    ParsedCertificate::try_from(certificate)
        .and_then(|certificate| verify_server_name(&certificate, &name))
        .map_err(|error| error.to_string())
}

/// Checks a DNS label. DNS names ignore case and dots separate labels, so uppercase letters or dots could give two
/// clusters or two nodes the same name.
pub(super) fn check_label(what: &str, text: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if !text.is_empty() && text.len() <= 50 && text.chars().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "the {what} {text:?} is not valid in a certificate: use up to 50 lowercase ASCII letters, digits and hyphens"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_ambiguous_names() {
        assert_eq!(Subject::Node("eu-1").dns_name("a").unwrap(), "node-eu-1.a.openconsensus");
        for (id, cluster) in
            [("1.a", "b"), ("A", "b"), ("1", "B"), ("1", "a.b"), ("", "b"), ("1", ""), ("*", "b")]
        {
            let error = Subject::Node(id).dns_name(cluster).unwrap_err();
            assert!(error.contains("is not valid in a certificate"), "{error}");
        }
        assert!(Subject::Node("1").dns_name(&"a".repeat(51)).is_err());
        assert!(Subject::Node("1").dns_name("a-").is_err(), "a DNS label must not end with a hyphen");
    }
}
