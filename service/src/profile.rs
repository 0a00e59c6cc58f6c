//! The names by which a program is known to operators and clients.

/// The name and version of a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Profile {
    pub(crate) name: &'static str,
    pub(crate) version: &'static str,
}

impl Profile {
    /// `name` is the command in messages, the default cluster name, and the prefix of metrics and environment
    /// variables.
    ///
    /// # Panics
    ///
    /// Unless `name` starts with a lowercase ASCII letter, and continues with such letters, digits and
    /// hyphens. In a constant, that is a compile error.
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
        Self { name, version }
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
