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
/// A node's certificate needs both node names, and the client name too if it is also used for client calls.
/// If it has an extended key usage, that must allow both server and client authentication. With a [shared
/// node identity](crate::Tls::with_shared_node_identity), it needs no name with an id.
///
/// Admins have [a name of their own](admin_dns_name).
#[doc(alias = "SAN")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject<'a> {
    /// The node with this id. Peers verify this name.
    Node(&'a str),
    /// Any node of the cluster. Clients verify this name, and so do peers with a shared node identity.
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
        role_name(&role, cluster)
    }
}

/// The DNS name in an admin's certificate. Its holder is admitted as a client, and passes
/// [`is_admin`](crate::is_admin). It is never accepted as a peer.
///
/// ```
/// use openconsensus_network_grpc::admin_dns_name;
///
/// assert_eq!(admin_dns_name("orders").unwrap(), "admin.orders.openconsensus");
/// ```
///
/// # Errors
///
/// The cluster name is too long or contains invalid characters.
pub fn admin_dns_name(cluster: &str) -> Result<String, String> {
    check_label("cluster", cluster)?;
    role_name("admin", cluster)
}

fn role_name(role: &str, cluster: &str) -> Result<String, String> {
    let name = format!("{role}.{cluster}.openconsensus");
    DnsName::try_from(name.as_str()).map_err(|_| format!("the name {name} is too long for a certificate"))?;
    Ok(name)
}

/// Checks that a certificate names `subject`. An admin is a client too. The error lists the names that it has
/// instead.
pub(super) fn check_certificate(
    certificate: &CertificateDer<'_>,
    subject: Subject<'_>,
    cluster: &str,
) -> Result<(), String> {
    match check_name(certificate, subject.dns_name(cluster)?) {
        Err(_) if subject == Subject::Client && has_admin_name(certificate, cluster) => Ok(()),
        checked => checked,
    }
}

/// Whether a certificate names an admin or a node.
pub(super) fn is_admin(certificate: &CertificateDer<'_>, cluster: &str) -> bool {
    has_admin_name(certificate, cluster) || check_certificate(certificate, Subject::AnyNode, cluster).is_ok()
}

fn has_admin_name(certificate: &CertificateDer<'_>, cluster: &str) -> bool {
    admin_dns_name(cluster).and_then(|name| check_name(certificate, name)).is_ok()
}

fn check_name(certificate: &CertificateDer<'_>, name: String) -> Result<(), String> {
    let name = ServerName::try_from(name).map_err(|error| error.to_string())?;
    ParsedCertificate::try_from(certificate)
        .and_then(|certificate| verify_server_name(&certificate, &name))
        .map_err(|error| error.to_string())
}

/// Checks a DNS label. DNS names ignore case and dots separate labels, so uppercase letters or dots could
/// give two clusters or two nodes the same name.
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
        for cluster in ["", "A", "a.b", "*", "a-"] {
            assert!(admin_dns_name(cluster).is_err(), "{cluster:?}");
        }
    }
}
