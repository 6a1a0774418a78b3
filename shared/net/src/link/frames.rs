//! Finds the boundaries of ractor_cluster's frames in a stream. A frame is a length (8 bytes, big endian) followed by a
//! protobuf message, whose first byte identifies the message type.

/// The protobuf tag of a frame that carries an actor message.
pub(super) const TAG_NODE: u8 = 0x12;
/// The size of a frame's length prefix.
pub(super) const HEADER_BYTES: usize = 8;

#[derive(Debug, Default)]
pub(super) struct FrameWalk {
    header: [u8; HEADER_BYTES],
    header_len: usize,
    /// The number of bytes of the frame's body that are still to come. Valid only once the header is complete.
    body_left: u64,
    tag: Option<u8>,
}

impl FrameWalk {
    pub(super) fn is_between_frames(&self) -> bool {
        self.header_len == 0
    }

    /// Returns the prefix of `bytes` that belongs to the current frame.
    pub(super) fn rest_of_frame<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        let len = match (self.header_len, bytes.first_chunk()) {
            (HEADER_BYTES, _) => self.body_left,
            (0, Some(header)) => u64::from_be_bytes(*header).saturating_add(HEADER_BYTES as u64),
            (known, _) => (HEADER_BYTES - known) as u64,
        };
        &bytes[..len.min(bytes.len() as u64) as usize]
    }

    /// Consumes the next `bytes` of the stream, and returns how many actor messages end within them.
    pub(super) fn advance(&mut self, mut bytes: &[u8]) -> usize {
        let mut ended = 0;
        while !bytes.is_empty() {
            if self.header_len < HEADER_BYTES {
                let take = bytes.len().min(HEADER_BYTES - self.header_len);
                self.header[self.header_len..self.header_len + take].copy_from_slice(&bytes[..take]);
                self.header_len += take;
                bytes = &bytes[take..];
                if self.header_len < HEADER_BYTES {
                    break;
                }
                self.body_left = u64::from_be_bytes(self.header);
                self.tag = None;
            } else {
                let take = usize::try_from(self.body_left).map_or(bytes.len(), |left| left.min(bytes.len()));
                self.tag = self.tag.or(bytes.first().copied());
                self.body_left -= take as u64;
                bytes = &bytes[take..];
            }
            if self.header_len == HEADER_BYTES && self.body_left == 0 {
                ended += usize::from(self.tag == Some(TAG_NODE));
                self.header_len = 0;
            }
        }
        ended
    }
}
