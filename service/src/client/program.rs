//! `Program`: the names and the client of a program.

use super::{Client, Connection};
use crate::{Application, Profile};

/// A program that runs or administers nodes. Every [`Application`] is one.
pub trait Program: 'static {
    /// Its names.
    const PROFILE: Profile;

    /// Its client.
    type Client: From<Connection>;
}

impl<A: Application> Program for A {
    const PROFILE: Profile = Profile::new(A::NAME, A::VERSION);

    type Client = Client<A>;
}
