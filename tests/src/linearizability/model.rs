//! `Model`: the sequential specification of a system.

use std::fmt::{Debug, Display};
use std::hash::Hash;

/// The sequential specification that a history is checked against.
///
/// All methods are pure: the same arguments give the same result, and they are called in any order, any
/// number of times.
pub trait Model {
    /// Operations on different keys are independent, and are checked separately. A constant key checks the
    /// whole history at once.
    type Key: Clone + Ord + Display;
    /// The state of one key. Keep it small: the checker holds many.
    type State: Clone + Eq + Hash + Debug;
    /// A client's request.
    type Request: Clone + PartialEq + Debug;
    /// The response to a request.
    type Response: Clone + Debug;
    /// An observable effect of an operation, for [`leaves`](Self::leaves) and [`sees`](Self::sees).
    type Mark: Clone + Ord;

    /// The part of the state that `request` is about.
    fn key(&self, request: &Self::Request) -> Self::Key;

    /// The initial state of `key`.
    fn initial(&self, key: &Self::Key) -> Self::State;

    /// The state after `request` in `state`. `None` if it cannot have had this response there.
    ///
    /// Without a response the outcome is unknown, and the result must be `Some`.
    fn step(
        &self,
        state: &Self::State,
        request: &Self::Request,
        response: Option<&Self::Response>,
    ) -> Option<Self::State>;

    /// The marks that `request` may leave. [`Marks::none`] guarantees that it does not change the state.
    ///
    /// With [`sees`](Self::sees), this lets the checker omit unobserved operations whose outcome is unknown.
    /// If `a` leaves marks and `b` sees none of them, then wherever `b` is possible directly after `a`, it
    /// must also be possible without `a`, and either lead to the same state or leave the state unchanged.
    ///
    /// The default claims nothing and is always right.
    fn leaves(&self, request: &Self::Request, response: Option<&Self::Response>) -> Marks<Self::Mark> {
        let _ = (request, response);
        Marks::Any
    }

    /// The marks on which the validity or effect of `request` may depend. See [`leaves`](Self::leaves).
    ///
    /// The default claims nothing and is always right.
    fn sees(&self, request: &Self::Request, response: Option<&Self::Response>) -> Marks<Self::Mark> {
        let _ = (request, response);
        Marks::Any
    }

    /// Describes an operation briefly. Without a response, its outcome is unknown.
    fn describe(&self, request: &Self::Request, response: Option<&Self::Response>) -> String {
        match response {
            Some(response) => format!("{request:?} → {response:?}"),
            None => format!("{request:?}"),
        }
    }
}

/// The effects that an operation leaves or observes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Marks<M> {
    /// Anything: no claim.
    Any,
    /// These and no others.
    These(Vec<M>),
}

impl<M> Marks<M> {
    /// Nothing at all.
    pub fn none() -> Self {
        Self::These(Vec::new())
    }

    /// This one and no other.
    pub fn one(mark: M) -> Self {
        Self::These(vec![mark])
    }

    /// Whether it is certain that there are none.
    pub fn is_none(&self) -> bool {
        match self {
            Self::Any => false,
            Self::These(marks) => marks.is_empty(),
        }
    }
}
