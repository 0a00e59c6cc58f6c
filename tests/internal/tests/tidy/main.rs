//! Lints over the repository's files: the architecture, the form of the code, and documents that must not
//! drift.
//!
//! Each rule checks one file and reports the offending lines. It also runs on samples that it must reject and
//! accept, so that a rule that no longer matches anything fails.

mod check;
mod files;
mod imports;
mod markdown;
mod source;
mod syntax;
mod tokens;

mod rules {
    mod architecture;
    mod boundary;
    mod driver;
    mod engine;
    mod form;
    mod layers;
    mod links;
    mod listings;
    mod manifests;
    mod runtime;
}
