//! `Source`: a file or a pipe, which an import can inspect before it reads it.

use std::fs::File;
use std::io::{self, Cursor, Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

/// How much of a pipe is held in memory for the inspection.
const AHEAD_BYTES_MAX: usize = 64 << 20;
/// How long a pipe is held back after its first bytes. Its producer may never close it.
const AHEAD_TIME_MAX: Duration = Duration::from_secs(2);
const CHUNK_BYTES: usize = 64 << 10;

pub(super) enum Source {
    /// A regular file, which can be read twice.
    File(File),
    Pipe(Box<dyn Read + Send>),
}

impl Source {
    /// Opens `path`, or standard input for `-`.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = match path.to_str() {
            #[cfg(unix)]
            Some("-") => File::from(std::os::fd::AsFd::as_fd(&io::stdin()).try_clone_to_owned()?),
            #[cfg(not(unix))]
            Some("-") => return Ok(Self::Pipe(Box::new(io::stdin()))),
            _ => File::open(path)?,
        };
        Ok(if file.metadata()?.is_file() { Self::File(file) } else { Self::Pipe(Box::new(file)) })
    }

    pub(super) fn size_bytes(&self) -> Option<u64> {
        match self {
            Self::File(file) => file.metadata().ok().map(|metadata| metadata.len()),
            Self::Pipe(_) => None,
        }
    }

    pub(super) fn into_reader(self) -> Box<dyn Read + Send> {
        match self {
            Self::File(file) => Box::new(file),
            Self::Pipe(pipe) => pipe,
        }
    }

    /// Lets `inspect` read ahead, and consumes nothing. It gets all of a file. Of a pipe that does not end
    /// within the limits, it gets the start, and then an error. Blocks.
    pub(super) fn look_ahead<T>(self, inspect: impl FnOnce(&mut dyn Read) -> T) -> io::Result<(T, Self)> {
        match self {
            Self::File(mut file) => {
                let start = file.stream_position()?;
                let found = inspect(&mut file);
                file.seek(SeekFrom::Start(start))?;
                Ok((found, Self::File(file)))
            }
            Self::Pipe(pipe) => {
                let rest = Chunks::of(pipe)?;
                let (start, has_ended) = rest.take_start()?;
                let found = if has_ended { inspect(&mut &start[..]) } else { inspect(&mut start.chain(Cut)) };
                Ok((found, Self::Pipe(Box::new(Cursor::new(start).chain(rest)))))
            }
        }
    }
}

/// A pipe that another thread reads, so that a wait for it can time out.
struct Chunks {
    chunks: Receiver<io::Result<Vec<u8>>>,
    current: Cursor<Vec<u8>>,
}

impl Chunks {
    fn of(mut pipe: Box<dyn Read + Send>) -> io::Result<Self> {
        let (sender, chunks) = mpsc::sync_channel(1);
        std::thread::Builder::new().name("import-pipe".into()).spawn(move || {
            let mut buffer = vec![0; CHUNK_BYTES];
            loop {
                let chunk = match pipe.read(&mut buffer) {
                    Ok(0) => return,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    read => read.map(|bytes| buffer[..bytes].to_vec()),
                };
                if sender.send(chunk).is_err() {
                    return;
                }
            }
        })?;
        Ok(Self { chunks, current: Cursor::default() })
    }

    /// The bytes that arrive within the limits, and whether they are all.
    fn take_start(&self) -> io::Result<(Vec<u8>, bool)> {
        let Ok(first) = self.chunks.recv() else { return Ok((Vec::new(), true)) };
        let (mut start, deadline) = (first?, Instant::now() + AHEAD_TIME_MAX);
        while start.len() < AHEAD_BYTES_MAX {
            match self.chunks.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(chunk) => start.extend(chunk?),
                Err(RecvTimeoutError::Disconnected) => return Ok((start, true)),
                Err(RecvTimeoutError::Timeout) => break,
            }
        }
        Ok((start, false))
    }
}

impl Read for Chunks {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.current.position() == self.current.get_ref().len() as u64 {
            self.current = Cursor::new(self.chunks.recv().unwrap_or(Ok(Vec::new()))?);
        }
        self.current.read(out)
    }
}

/// Ends the start of a pipe, so that a partial line is not taken for the last one.
struct Cut;

impl Read for Cut {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}
