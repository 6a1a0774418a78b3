//! XChaCha20-Poly1305 behind functions that are not generic.
//!
//! The cipher's code is generic, so it gets the optimisation level of its caller. This crate is optimised in every
//! profile. Key derivation and message formats belong in `quipu-net`.

#![warn(missing_docs)]

use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::{AeadInOut, KeyInit};

/// Bytes of a nonce, which is long enough to be chosen at random.
pub const NONCE_BYTES: usize = 24;
/// The length of an authentication tag.
pub const TAG_BYTES: usize = 16;

/// A key. It is wiped from memory when dropped.
pub struct AeadKey(XChaCha20Poly1305);

impl AeadKey {
    /// Copies the key from `bytes`.
    pub fn new(bytes: &[u8; 32]) -> Self {
        Self(XChaCha20Poly1305::new(bytes.into()))
    }

    /// Encrypts `body` in place and returns the tag, which also covers `header`. Returns `None` if `body` is too long.
    pub fn encrypt(&self, nonce: &[u8; NONCE_BYTES], header: &[u8], body: &mut [u8]) -> Option<[u8; TAG_BYTES]> {
        self.0.encrypt_inout_detached(nonce.into(), header, body.into()).ok().map(Into::into)
    }

    /// Decrypts `body` in place. If the tag is wrong, returns false and leaves `body` unchanged.
    #[must_use]
    pub fn decrypt(&self, nonce: &[u8; NONCE_BYTES], header: &[u8], body: &mut [u8], tag: &[u8; TAG_BYTES]) -> bool {
        self.0.decrypt_inout_detached(nonce.into(), header, body.into(), tag.into()).is_ok()
    }
}
