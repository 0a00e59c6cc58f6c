//! The names by which a program is known to operators and clients.

use crate::proto::{ADMIN_SERVICE, FORWARD_KEY};

/// The name and version of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Profile {
    pub(crate) name: &'static str,
    pub(crate) version: &'static str,
    pub(crate) admin_service: &'static str,
    pub(crate) forward_key: &'static str,
}

impl Profile {
    /// `name` is the command in messages, the default cluster name, and the prefix of metrics and environment variables.
    ///
    /// # Panics
    ///
    /// Unless `name` starts with a lowercase ASCII letter, and continues with such letters, digits and hyphens. In a constant,
    /// that is a compile error.
    pub const fn new(name: &'static str, version: &'static str) -> Self {
        let mut rest = name.as_bytes();
        assert!(
            matches!(rest, [b'a'..=b'z', ..]),
            "the name of a program must start with a lowercase letter"
        );
        while let [b'a'..=b'z' | b'0'..=b'9' | b'-', tail @ ..] = rest {
            rest = tail;
        }
        assert!(rest.is_empty(), "the name of a program may have only lowercase letters, digits and hyphens");
        Self { name, version, admin_service: ADMIN_SERVICE, forward_key: FORWARD_KEY }
    }

    /// For a program whose own gRPC `service` includes the calls of `admin.proto` up to `Config`, and whose clients ask for
    /// proxying with the metadata `forward_key`. Its clients then use that service, and nodes restrict it like the standard one.
    #[must_use]
    pub const fn with_own_admin_service(self, service: &'static str, forward_key: &'static str) -> Self {
        Self { admin_service: service, forward_key, ..self }
    }

    /// The name of the program.
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// The version of the program.
    pub const fn version(&self) -> &'static str {
        self.version
    }

    /// The name as the prefix of a metric.
    pub(crate) fn prefix(&self) -> String {
        self.name.replace('-', "_")
    }
}

impl Default for Profile {
    /// For a tool that administers any service.
    fn default() -> Self {
        Self::new("service", env!("CARGO_PKG_VERSION"))
    }
}
