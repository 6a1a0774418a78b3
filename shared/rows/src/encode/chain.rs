//! Feeds the output of one encoder to another.

use super::Encoder;
use std::io::{self, Write};

/// Returns an encoder that applies `first`, then `second`.
pub fn chain(first: Box<dyn Encoder>, second: Box<dyn Encoder>) -> Box<dyn Encoder> {
    Box::new(Chain { first, second })
}

struct Chain {
    first: Box<dyn Encoder>,
    second: Box<dyn Encoder>,
}

impl Encoder for Chain {
    fn push(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        self.first.push(bytes, &mut Feed { encoder: &mut *self.second, out })
    }

    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        self.first.finish(&mut Feed { encoder: &mut *self.second, out })?;
        self.second.finish(out)
    }
}

struct Feed<'a> {
    encoder: &'a mut dyn Encoder,
    out: &'a mut dyn Write,
}

impl Write for Feed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.encoder.push(bytes, self.out)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
