//! The target of output: standard output, or a file that appears complete or not at all.

use crate::failure::{Exit, Failure};
use crate::output::capture::Capture;
use crate::output::encoder::Encoder;
use crate::output::safe_json::EscapingWriter;
use quipu_dataset::encode::EncodeError;
use quipu_dataset::{OutputFile, is_dir};
use std::io::{self, BufWriter, IsTerminal, Stdout, Write};
use std::path::{Path, PathBuf};

/// Standard output is written in chunks of this size.
const BUFFER_BYTES: usize = 128 * 1024;

/// The destination of a command's output. If it is dropped without [`Destination::commit`], no new file remains and an
/// existing file is unchanged.
pub enum Destination {
    Stdout(BufWriter<EscapingWriter<Stdout>>),
    File(OutputFile),
    Captured(Vec<u8>, Capture),
    /// Encodes the written bytes, and forwards the encoder's output to the inner destination.
    Encoded(Box<dyn Encoder>, Box<Destination>),
}

impl Destination {
    /// Opens `path`; `None` or `-` is standard output.
    pub fn open(path: Option<&Path>) -> Result<Self, Failure> {
        let Some(path) = path.filter(|p| *p != Path::new("-")) else {
            let stdout = EscapingWriter::only_if(io::stdout().is_terminal(), io::stdout());
            return Ok(Self::Stdout(BufWriter::with_capacity(BUFFER_BYTES, stdout)));
        };
        Self::refuse_directory(path)?;
        Ok(Self::File(OutputFile::create(path)?))
    }

    /// Fails if `path` names a directory, because this output is a single file.
    fn refuse_directory(path: &Path) -> Result<(), Failure> {
        if !is_dir(path) {
            return Ok(());
        }
        Err(Failure::usage(format!("{} is a directory, but this output is one file", path.display()))
            .hint("name a file; to make a dataset of it: quipu map FILE -o DIR/"))
    }

    pub fn is_stdout(&self) -> bool {
        match self {
            Self::Stdout(_) => true,
            Self::File(_) | Self::Captured(..) => false,
            Self::Encoded(_, out) => out.is_stdout(),
        }
    }

    pub(crate) fn is_terminal(&self) -> bool {
        match self {
            Self::Stdout(_) => io::stdout().is_terminal(),
            Self::File(file) => file.is_terminal(),
            Self::Captured(..) => false,
            Self::Encoded(_, out) => out.is_terminal(),
        }
    }

    /// Returns the temporary file to remove if the process must exit immediately.
    pub fn temporary(&self) -> Option<PathBuf> {
        match self {
            Self::Stdout(_) | Self::Captured(..) => None,
            Self::File(file) => file.temporary(),
            Self::Encoded(_, out) => out.temporary(),
        }
    }

    pub fn failure(&self, error: &io::Error) -> Failure {
        if let Some(error) = EncodeError::within(error) {
            return error.into();
        }
        match self {
            Self::Encoded(_, out) => out.failure(error),
            Self::Stdout(_) => Failure::write(error, &"standard output"),
            Self::Captured(..) => Failure::write(error, &"the result to memory"),
            Self::File(file) => Failure::write(error, &file.path().display()),
        }
    }

    /// Finishes encoding, then calls `check`, and commits the output if it succeeds. `check` runs after encoding
    /// because an encoder may print a warning while it finishes.
    pub fn commit_if(self, check: impl FnOnce() -> Result<(), Failure>) -> Result<(), Failure> {
        let out = self.finish_encoding()?;
        check()?;
        out.commit()
    }

    fn finish_encoding(self) -> Result<Self, Failure> {
        let Self::Encoded(mut encoder, mut out) = self else { return Ok(self) };
        encoder.finish(&mut out).map_err(|error| out.failure(&error))?;
        out.finish_encoding()
    }

    /// Completes the output. A file is synced and atomically renamed.
    pub fn commit(mut self) -> Result<(), Failure> {
        match self {
            Self::Stdout(_) => self.flush().map_err(|error| self.failure(&error)),
            Self::File(file) => Ok(file.commit()?),
            Self::Captured(bytes, capture) => {
                capture.commit(bytes);
                Ok(())
            }
            Self::Encoded(..) => self.finish_encoding()?.commit(),
        }
    }
}

impl From<&EncodeError> for Failure {
    fn from(error: &EncodeError) -> Self {
        let exit = match error {
            EncodeError::PlainText(_) | EncodeError::FileList => Exit::Usage,
            _ => Exit::Data,
        };
        Self::new(exit, error.to_string()).hint(error.hint())
    }
}

impl Write for Destination {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Stdout(out) => out.write(bytes),
            Self::File(file) => file.write(bytes),
            Self::Captured(all, _) => {
                all.try_reserve(bytes.len()).map_err(io::Error::from).and_then(|()| all.write(bytes))
            }
            Self::Encoded(encoder, out) => encoder.push(bytes, out).map(|()| bytes.len()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Stdout(out) => out.flush(),
            Self::File(file) => file.flush(),
            Self::Captured(..) => Ok(()),
            Self::Encoded(_, out) => out.flush(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unwritable_path_is_named_in_error() {
        let dir = tempfile::tempdir().unwrap();
        let failure = Destination::open(Some(&dir.path().join("no/out.csv"))).err().unwrap();
        assert_eq!(failure.exit, Exit::Usage);
        assert!(failure.message.contains("no/out.csv"), "{}", failure.message);
        assert!(Destination::open(Some(dir.path())).is_err());
    }
}
