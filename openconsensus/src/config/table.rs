//! Derives a settings struct, its defaults, its validation and their documentation from one table.

use std::ops::RangeInclusive;

use crate::error::ConfigError;

/// Each field has a `#[default(value)]`, and may have an `#[allowed(range, reason)]`. A range may use earlier
/// settings, by the name that the first line gives the [`Config`](super::Config). `None` is always allowed.
macro_rules! settings {
    (
        $(#[doc = $doc:literal])*
        #[derive($($derived:ident),*)]
        #[within($config:ident)]
        pub struct $name:ident {$(
            $(#[doc = $field_doc:literal])*
            $(#[doc($hidden:ident)])?
            #[default($default:expr)]
            $(#[allowed($range:expr, $reason:expr)])?
            pub $field:ident: $type:ty,
        )*}
    ) => {
        $(#[doc = $doc])*
        #[derive($($derived),*)]
        pub struct $name {$(
            $(#[doc = $field_doc])*
            #[doc = concat!("\n Default: `", stringify!($default), "`.")]
            $(#[doc = concat!(" Allowed: `", stringify!($range), "`.")])?
            $(#[doc($hidden)])?
            pub $field: $type,
        )*}

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $default,)* }
            }
        }

        impl $name {
            fn check(&self, $config: &Config) -> Result<(), ConfigError> {
                $($(table::check(stringify!($field), self.$field.into(), $range, $reason)?;)?)*
                Ok(())
            }
        }
    };
}

pub(super) use settings;

pub(super) fn check(
    name: &'static str,
    value: Option<u64>,
    allowed: RangeInclusive<u64>,
    reason: &'static str,
) -> Result<(), ConfigError> {
    let Some(value) = value.filter(|value| !allowed.contains(value)) else { return Ok(()) };
    let allowed = match *allowed.end() {
        u64::MAX => format!("{} or more", allowed.start()),
        end => format!("{} to {end}", allowed.start()),
    };
    Err(ConfigError { name, value, reason, allowed })
}
