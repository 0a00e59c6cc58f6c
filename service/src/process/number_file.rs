//! A text file in a data directory that stores one number, with a version and a checksum.

use std::path::Path;
use std::{fs, io};

use openconsensus_store_common::files;

use super::outcome::{Failure, Result};

/// The names and the format of one such file.
pub(crate) struct NumberFile {
    pub(crate) name: &'static str,
    /// The directory's lock makes one temporary name enough, so a crash leaves no unknown file.
    pub(crate) temporary: &'static str,
    /// The first line, up to the version.
    pub(crate) header: &'static str,
    pub(crate) version: u32,
    /// The second line, up to the number.
    pub(crate) key: &'static str,
}

pub(crate) enum Content {
    Missing,
    Corrupt,
    Number(u64),
}

impl NumberFile {
    /// Accepts what an editor may add: a byte order mark, carriage returns and blank lines.
    pub(crate) fn read(&self, dir: &Path) -> Result<Content> {
        let path = dir.join(self.name);
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Content::Missing),
            Err(error) => return Err(unusable(&path)(error)),
        };
        let text = String::from_utf8_lossy(&bytes);
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        let lines: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
        let number = |line: usize, prefix: &str| lines.get(line)?.strip_prefix(prefix)?.parse::<u64>().ok();
        if let Some(version) = number(0, self.header).filter(|version| u64::from(self.version) < *version) {
            return Err(Failure::refused(format!(
                "{} has version {version}, but this program knows version {}: run the release that wrote it",
                path.display(),
                self.version
            )));
        }
        let number =
            number(1, self.key).filter(|number| self.encode(*number).lines().eq(lines.iter().copied()));
        Ok(number.map_or(Content::Corrupt, Content::Number))
    }

    /// Replaces the file, atomically and durably.
    pub(crate) fn write(&self, dir: &Path, number: u64) -> Result<()> {
        let path = dir.join(self.name);
        files::replace(&path, &dir.join(self.temporary), self.encode(number).as_bytes())
            .map_err(unusable(&path))
    }

    fn encode(&self, number: u64) -> String {
        let text = format!("{}{}\n{}{number}\n", self.header, self.version, self.key);
        format!("{text}crc32 {:08x}\n", crc32fast::hash(text.as_bytes()))
    }
}

pub(crate) fn unusable(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::refused(format!("{}: {error}", path.display()))
}
