//! Encrypts and authenticates browser session cookies. Only a holder of the cluster's secret can read or create a
//! cookie.

use super::SecretError;
use super::secret::BASE64URL;
use base64::Engine;
use quipu_aead::{AeadKey, NONCE_BYTES, TAG_BYTES};
use std::fmt;

/// Keys for browser cookies. The first key encrypts, and all keys are tried for decryption. Wiped from memory when
/// dropped.
pub struct SessionKeys(Vec<AeadKey>);

impl fmt::Debug for SessionKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SessionKeys({} keys)", self.0.len())
    }
}

impl SessionKeys {
    pub fn new(keys: &[[u8; 32]]) -> Self {
        Self(keys.iter().map(AeadKey::new).collect())
    }

    /// Encrypts `plain` with a fresh nonce, and encodes the result as text. Fails if the operating system provides no
    /// random bytes, or there is no key.
    pub fn seal<const N: usize>(&self, mut plain: [u8; N]) -> Result<String, SecretError> {
        let failed = |problem: &str| SecretError::Random(problem.to_owned());
        // A random nonce is safe, because the nonce is long enough never to repeat.
        let mut nonce = [0; NONCE_BYTES];
        getrandom::fill(&mut nonce).map_err(|error| failed(&error.to_string()))?;
        let key = self.0.first().ok_or_else(|| failed("there is no key"))?;
        let tag = key.encrypt(&nonce, &[], &mut plain).ok_or_else(|| failed("the cookie is too long"))?;
        Ok(BASE64URL.encode([&nonce[..], &plain, &tag].concat()))
    }

    /// Decrypts text from [`Self::seal`]. Returns `None` if the text is forged, or was sealed with a key that is no
    /// longer in use.
    pub fn open<const N: usize>(&self, sealed: &str) -> Option<[u8; N]> {
        if sealed.len() > (NONCE_BYTES + N + TAG_BYTES).div_ceil(3) * 4 {
            return None;
        }
        let bytes = BASE64URL.decode(sealed).ok()?;
        let (nonce, rest) = bytes.split_first_chunk::<NONCE_BYTES>()?;
        let (body, tag) = rest.split_last_chunk::<TAG_BYTES>()?;
        self.0.iter().find_map(|key| {
            let mut plain: [u8; N] = body.try_into().ok()?;
            key.decrypt(nonce, &[], &mut plain, tag).then_some(plain)
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::trust::ClusterSecret;
    use std::path::Path;

    #[test]
    fn session_cookies_are_valid_only_in_their_own_cluster() {
        let (one, two) = (ClusterSecret::from_bytes([1; 32]), ClusterSecret::from_bytes([2; 32]));
        let sealed = one.session_keys("a").seal(*b"plain").unwrap();
        assert_eq!(one.session_keys("a").open(&sealed), Some(*b"plain"), "at any master");
        assert_ne!(one.session_keys("a").seal(*b"plain").unwrap(), sealed);
        let text = format!("{}\n{}\n", *two.to_line(), *one.to_line());
        let both = ClusterSecret::parse(text.as_bytes(), Path::new("x")).unwrap();
        assert_eq!(both.session_keys("a").open(&sealed), Some(*b"plain"), "while the secret is replaced");
        for keys in [one.session_keys("b"), two.session_keys("a")] {
            assert_eq!(keys.open::<5>(&sealed), None);
        }
        for at in 0..sealed.len() {
            let other = if sealed.as_bytes()[at] == b'A' { "Q" } else { "A" };
            let forged = format!("{}{other}{}", &sealed[..at], &sealed[at + 1..]);
            assert_eq!(one.session_keys("a").open::<5>(&forged), None, "{at}");
        }
        for text in ["", "A", "é", &sealed[1..], &sealed.repeat(9)] {
            assert_eq!(one.session_keys("a").open::<5>(text), None);
        }
        assert_eq!(one.session_keys("a").open::<4>(&sealed), None);
    }
}
