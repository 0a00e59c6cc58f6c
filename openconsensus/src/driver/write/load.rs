//! An amount of writes, in commands and bytes.

use std::ops::{Add, AddAssign, Sub, SubAssign};

/// Either dimension may be what costs time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Load {
    pub(super) commands: u64,
    pub(super) bytes: u64,
}

impl Load {
    pub(super) fn fits(self, room: Self) -> bool {
        self.commands <= room.commands && self.bytes <= room.bytes
    }

    pub(super) fn map(self, f: impl Fn(u64) -> u64) -> Self {
        Self { commands: f(self.commands), bytes: f(self.bytes) }
    }

    /// The smaller amount in each dimension.
    pub(super) fn min(self, other: Self) -> Self {
        self.zip(other, u64::min)
    }

    /// The larger amount in each dimension.
    pub(super) fn max(self, other: Self) -> Self {
        self.zip(other, u64::max)
    }

    fn zip(self, other: Self, f: impl Fn(u64, u64) -> u64) -> Self {
        Self { commands: f(self.commands, other.commands), bytes: f(self.bytes, other.bytes) }
    }
}

impl Add for Load {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.zip(other, u64::saturating_add)
    }
}

impl Sub for Load {
    type Output = Self;

    /// Saturates at zero.
    fn sub(self, other: Self) -> Self {
        self.zip(other, u64::saturating_sub)
    }
}

impl AddAssign for Load {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl SubAssign for Load {
    fn sub_assign(&mut self, other: Self) {
        *self = *self - other;
    }
}
