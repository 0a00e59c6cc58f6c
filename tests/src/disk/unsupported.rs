//! The stand-ins for systems on which no device can be attached to a directory.

use std::io;
use std::path::Path;

use super::faults::Faults;

#[derive(Default)]
pub(super) struct Image {}

impl Image {
    pub(super) fn reordered(&self, _seed: u64) -> Option<Self> {
        None
    }

    pub(super) fn describe(&self) -> String {
        "a kill".into()
    }
}

pub(super) enum Attached {}

impl Attached {
    pub(super) fn is_possible() -> bool {
        false
    }

    pub(super) fn new(_image: &Image, _root: &Path) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) fn killed(&self) -> io::Result<Image> {
        match *self {}
    }

    pub(super) fn crashed(&self) -> io::Result<Image> {
        match *self {}
    }

    pub(super) fn crashes(&self) -> io::Result<Vec<Image>> {
        match *self {}
    }

    pub(super) fn faults<T>(&self, _work: impl FnOnce(&mut Faults) -> T) -> T {
        match *self {}
    }
}
