//! Exports pairs to a file or a pipe, in the formats that an import reads.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use crate::atomic_file::{AtomicFile, is_descriptor};
use crate::format::Format;
use crate::import::LINE_BYTES_MAX;
use crate::outcome::{Exit, Failure, Result};
use crate::progress::Progress;
use crate::stderr;

/// The options of an export.
#[derive(Clone, Debug, clap::Args)]
pub struct OutputArgs {
    /// The file; `-` for standard output
    #[arg(default_value = "-")]
    file: PathBuf,
    /// The line format. Default: JSON lines for .jsonl, .ndjson and .json, otherwise tab-separated
    #[arg(long)]
    format: Option<Format>,
    /// Replace the file if it has content
    #[arg(long)]
    overwrite: bool,
}

/// An export in progress. Dropping it leaves no file.
pub struct Export {
    target: Target,
    name: String,
    format: Format,
    progress: Progress,
    pairs: u64,
    longest_line: usize,
}

enum Target {
    File { file: AtomicFile, path: PathBuf, overwrite: bool },
    Stream(Box<dyn Write + Send>),
}

impl Export {
    /// Opens the output.
    ///
    /// # Errors
    ///
    /// It cannot be written, or it is a file with content and `--overwrite` is absent.
    pub fn create(OutputArgs { file, format, overwrite }: &OutputArgs) -> Result<Self> {
        let is_stdout = file == Path::new("-") || file == Path::new("/dev/stdout");
        let name = if is_stdout { "standard output".into() } else { file.display().to_string() };
        let target = if is_stdout {
            Ok(Target::Stream(Box::new(io::stdout())))
        } else if is_stream(file) {
            File::options().append(true).open(file).map(|stream| Target::Stream(Box::new(stream)))
        } else {
            check_replaceable(file, *overwrite)?;
            let path = file.clone();
            AtomicFile::create(file).map(|file| Target::File { file, path, overwrite: *overwrite })
        };
        let target = target.map_err(|error| cannot_write(&name, &error))?;
        let is_shown = is_stdout && io::stdout().is_terminal();
        let progress = if is_shown { Progress::hidden() } else { Progress::new("pairs", None) };
        let format = format.unwrap_or_else(|| Format::of_path(file));
        Ok(Self { target, name, format, progress, pairs: 0, longest_line: 0 })
    }

    /// Writes a page of pairs. Blocks while a pipe is full.
    ///
    /// # Errors
    ///
    /// Those of the output. A closed pipe is one, because the export is incomplete.
    pub fn write(&mut self, page: &[(impl AsRef<[u8]>, Vec<u8>)]) -> Result<()> {
        let mut lines = Vec::new();
        for (key, value) in page {
            let start = lines.len();
            self.format.write_pair(&mut lines, key.as_ref(), value, self.pairs == 0)?;
            self.pairs += 1;
            self.longest_line = self.longest_line.max(lines.len() - start);
        }
        let written = match &mut self.target {
            Target::File { file, .. } => file.write_all(&lines),
            Target::Stream(stream) => stream.write_all(&lines).and_then(|()| stream.flush()),
        };
        self.progress.advance(page.len() as u64);
        written.map_err(|error| cannot_write(&self.name, &error))
    }

    /// Publishes a file durably.
    ///
    /// # Errors
    ///
    /// Those of the file system, or another program has written the file meanwhile.
    pub fn finish(self) -> Result<Exit> {
        self.progress.finish();
        if let Target::File { file, path, overwrite } = self.target {
            check_replaceable(&path, overwrite)?;
            file.commit().map_err(|error| cannot_write(&self.name, &error))?;
            stderr::line(format_args!("exported {} pairs to {}", self.pairs, self.name));
        }
        if LINE_BYTES_MAX < self.longest_line {
            stderr::line(format_args!("import this export with --line-bytes {}", self.longest_line));
        }
        Ok(Exit::Done)
    }
}

/// An empty file, such as `mktemp` creates, has nothing to lose.
fn check_replaceable(path: &Path, overwrite: bool) -> Result<()> {
    if !overwrite && path.metadata().is_ok_and(|found| found.is_file() && 0 < found.len()) {
        return Err(Failure::refused(format!(
            "{} exists, and stays unchanged: name another file, or pass --overwrite to replace it",
            path.display()
        )));
    }
    Ok(())
}

fn is_stream(path: &Path) -> bool {
    #[cfg(unix)]
    if path.metadata().is_ok_and(|found| std::os::unix::fs::FileTypeExt::is_fifo(&found.file_type())) {
        return true;
    }
    is_descriptor(path)
}

fn cannot_write(name: &str, error: &io::Error) -> Failure {
    Failure::negative(format!("cannot write {name}: {error}"))
}
