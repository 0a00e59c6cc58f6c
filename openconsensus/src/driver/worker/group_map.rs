//! A hash map by group id. It has no random seed, so simulations stay reproducible.

use std::collections::HashMap;

use crate::types::{GroupId, WordHash};

pub(super) type GroupMap<T> = HashMap<GroupId, T, WordHash>;
