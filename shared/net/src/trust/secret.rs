//! The cluster secret: its file, and the keys derived from it.

use super::session::SessionKeys;
use base64::Engine;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use hkdf::Hkdf;
use hkdf::hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use std::ffi::OsStr;
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};
use subtle::{Choice, ConstantTimeEq};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

/// The length of a secret in bytes. It is a full HKDF-SHA256 key, so that it can't be guessed.
pub(crate) const SECRET_BYTES: usize = 32;
/// Maximum secrets in one file. A rotation needs two, so more than this is a mistake.
pub(crate) const SECRETS_MAX: usize = 8;
/// Longest secret file that is read; a valid one has a few short lines and comments.
const FILE_BYTES_MAX: u64 = 64 * 1024;
/// The environment variable that names a systemd service's credentials directory.
const CREDENTIALS: &str = "CREDENTIALS_DIRECTORY";
/// The file permission bits for the group and for other users. A secret file must not have them set.
const MODE_OTHERS: u32 = 0o077;
/// The permission bit by which the group may read.
const MODE_GROUP_READS: u32 = 0o040;

/// HKDF info of the keys that seal gossip.
pub(crate) const INFO_GOSSIP: &str = "quipu/v1/gossip";
/// The HKDF info string for the keys that nodes with the same secret use to tell each other that their cluster ids
/// differ.
const INFO_RELATIVES: &str = "quipu/v1/relatives";
/// The HKDF info string for a token's mark. The mark is a suffix that is independent of the cluster id, so a master can
/// recognise a token that was derived from the same secret for another cluster id.
const INFO_TOKEN_MARK: &str = "quipu/v1/http-token-mark";
/// The length in bytes of a token's mark, the suffix that identifies the secret. The mark grants no rights.
const TOKEN_MARK_BYTES: usize = 9;
/// HKDF info of the certificate authority's seed.
pub(crate) const INFO_CA: &str = "quipu/v1/ca";
/// HKDF info of the HTTP bearer token.
pub(crate) const INFO_HTTP_TOKEN: &str = "quipu/v1/http-token";
/// HKDF info prefix of the keys that sign webhook requests. The namespace is appended.
const INFO_WEBHOOK: &str = "quipu/v1/webhook/";
/// HKDF info of the keys that seal browsers' sessions.
const INFO_SESSION: &str = "quipu/v1/session";
/// HKDF info of the key with which a node proves to its link peer that it knows the secret.
pub(crate) const INFO_LINK_PROOF: &str = "quipu/v1/link-proof";

/// The base64url codec. It writes no padding, but accepts padding that another tool wrote.
pub(super) const BASE64URL: GeneralPurpose = GeneralPurpose::new(
    &alphabet::URL_SAFE,
    GeneralPurposeConfig::new().with_encode_padding(false).with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

const POD_SETTINGS: &str = "; in a pod, set `securityContext.fsGroup`, and `defaultMode: 0440` on the Secret's volume";

/// An error in reading or creating a secret. It never contains the secret's text.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    #[error("{doing} secret file {path}: {source}{}", if .source.kind() == io::ErrorKind::PermissionDenied { POD_SETTINGS } else { "" })]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
    #[error(
        "secret file {path} has mode {mode:04o}, so that others can access it: run `chmod 600 {path}`{POD_SETTINGS}"
    )]
    ModeTooWide { path: PathBuf, mode: u32 },
    #[error(
        "{path}, line {line}: not a secret of {SECRET_BYTES} bytes in base64url (43 characters, as \
         `quipu secret new` prints): {problem}"
    )]
    Line { path: PathBuf, line: usize, problem: String },
    /// The secret file contains only blank lines and comments.
    #[error("secret file {path} holds no secret: put the line that `quipu secret new` prints into it")]
    Empty { path: PathBuf },
    #[error("secret file {path} holds more than {SECRETS_MAX} secrets: delete those that are no longer in use")]
    TooMany { path: PathBuf },
    #[error("secret file {path} is larger than {FILE_BYTES_MAX} bytes: is this the right file?")]
    TooLarge { path: PathBuf },
    #[error("get random bytes for a secret: {0}")]
    Random(String),
}

#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
struct SecretBytes([u8; SECRET_BYTES]);

/// The secrets of a cluster. The first secret is used for signing and all secrets are accepted for verification, so
/// that a secret can be replaced node by node.
///
/// Wiped from memory when dropped. `Debug` shows only the number of secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret {
    /// The secrets: at least one, at most [`SECRETS_MAX`].
    keys: Vec<SecretBytes>,
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterSecret({} secrets)", self.keys.len())
    }
}

impl ClusterSecret {
    pub fn generate() -> Result<Self, SecretError> {
        let mut key = SecretBytes([0; SECRET_BYTES]);
        getrandom::fill(&mut key.0).map_err(|error| SecretError::Random(error.to_string()))?;
        Ok(Self { keys: vec![key] })
    }

    pub fn from_bytes(bytes: [u8; SECRET_BYTES]) -> Self {
        Self { keys: vec![SecretBytes(bytes)] }
    }

    /// Returns the first secret as a line of a secret file, without its newline.
    pub fn to_line(&self) -> Zeroizing<String> {
        Zeroizing::new(BASE64URL.encode(self.keys[0].0))
    }

    /// Returns all secrets as newline-terminated lines, the format in which a node reads them from standard input.
    pub fn to_lines(&self) -> Zeroizing<String> {
        // Reserve the full size, because a reallocation would leave a copy of the secrets in freed memory.
        let mut lines = Zeroizing::new(String::with_capacity(self.keys.len() * (SECRET_BYTES.div_ceil(3) * 4 + 1)));
        for key in &self.keys {
            lines.push_str(&Zeroizing::new(BASE64URL.encode(key.0)));
            lines.push('\n');
        }
        lines
    }

    pub fn count(&self) -> usize {
        self.keys.len()
    }

    /// Reads a secret file with one secret per line. Blank lines and lines that begin with `#` are skipped.
    pub fn read(path: &Path) -> Result<Self, SecretError> {
        Self::parse(&read_guarded(path)?, path)
    }

    /// Parses the content of a secret file. `path` is only used in error messages.
    pub fn parse(text: &[u8], path: &Path) -> Result<Self, SecretError> {
        let mut keys: Vec<SecretBytes> = Vec::new();
        for (index, line) in text.split(|&byte| byte == b'\n').enumerate() {
            let line = line.trim_ascii();
            if line.is_empty() || line.starts_with(b"#") {
                continue;
            }
            let refuse = |problem: String| SecretError::Line { path: path.to_owned(), line: index + 1, problem };
            // Discard the base64 decoder's error, because it would quote a character of the secret.
            let bytes = Zeroizing::new(BASE64URL.decode(line).map_err(|_| refuse("it is not base64url".to_owned()))?);
            let bytes: [u8; SECRET_BYTES] =
                bytes.as_slice().try_into().map_err(|_| refuse(format!("it has {} bytes", bytes.len())))?;
            let key = SecretBytes(bytes);
            if keys.contains(&key) {
                continue;
            }
            if keys.len() == SECRETS_MAX {
                return Err(SecretError::TooMany { path: path.to_owned() });
            }
            keys.push(key);
        }
        if keys.is_empty() { Err(SecretError::Empty { path: path.to_owned() }) } else { Ok(Self { keys }) }
    }

    /// Reads a secret file, or creates one with a new secret (mode 0600).
    ///
    /// Two processes that start at once get the same secret, because the file is created atomically and never replaced.
    pub fn load_or_create(path: &Path) -> Result<Self, SecretError> {
        match Self::read(path) {
            Err(SecretError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {}
            done => return done,
        }
        let secret = Self::generate()?;
        let io = |source| SecretError::Io { doing: "create", path: path.to_owned(), source };
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(io)?;
        let name = format!(".{}.new", uuid::Uuid::new_v4().simple());
        let fresh = dir.join(name);
        let linked = secret.write_new(&fresh).and_then(|()| std::fs::hard_link(&fresh, path));
        let removed = std::fs::remove_file(&fresh);
        match linked {
            Ok(()) => {
                removed.map_err(io)?;
                File::open(dir).and_then(|dir| dir.sync_all()).map_err(io)?;
                Ok(secret)
            }
            // Another process created the file first, so use the secret in that file.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Self::read(path),
            Err(error) => Err(io(error)),
        }
    }

    fn write_new(&self, path: &Path) -> io::Result<()> {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        let line = self.to_line();
        file.write_all(line.as_bytes())?;
        file.write_all(b"\n")?;
        file.sync_all()
    }

    /// Derives a key from the first secret with HKDF-SHA256, salted with the cluster id.
    pub fn derive(&self, cluster_id: &str, info: &str) -> [u8; 32] {
        expand(&self.keys[0], cluster_id, info)
    }

    /// Derives a key like [`Self::derive`] from every secret, in the file's order.
    pub fn derive_all(&self, cluster_id: &str, info: &str) -> Vec<[u8; 32]> {
        self.keys.iter().map(|key| expand(key, cluster_id, info)).collect()
    }

    /// Returns the gossip keys. The first key encrypts, and all keys are tried for decryption.
    pub fn gossip_keys(&self, cluster_id: &str) -> Vec<[u8; 32]> {
        self.derive_all(cluster_id, INFO_GOSSIP)
    }

    /// Returns the keys shared by all nodes with this secret, whatever their cluster id.
    pub fn relative_keys(&self) -> Vec<[u8; 32]> {
        self.derive_all("", INFO_RELATIVES)
    }

    pub fn http_tokens(&self, cluster_id: &str) -> HttpTokens {
        let tokens = self.keys.iter().map(|key| {
            let mark = expand(key, "", INFO_TOKEN_MARK);
            let token = Zeroizing::new(BASE64URL.encode(expand(key, cluster_id, INFO_HTTP_TOKEN)));
            Zeroizing::new(format!("{}.{}", *token, BASE64URL.encode(&mark[..TOKEN_MARK_BYTES])))
        });
        HttpTokens { tokens: tokens.collect() }
    }

    /// Returns the keys that seal browser sessions. They are the same on all masters.
    pub fn session_keys(&self, cluster_id: &str) -> SessionKeys {
        SessionKeys::new(&self.derive_all(cluster_id, INFO_SESSION))
    }

    /// Returns the key with which a receiver verifies this cluster's webhook requests. Each namespace has its own key,
    /// because any party that can verify a signature can also forge one.
    pub fn webhook_key(&self, cluster_id: &str, namespace: &str) -> WebhookKey {
        let key = Zeroizing::new(expand(&self.keys[0], cluster_id, &format!("{INFO_WEBHOOK}{namespace}")));
        WebhookKey(Zeroizing::new(BASE64URL.encode(*key)))
    }
}

/// A key that signs webhook requests. The HMAC is keyed with the base64url text that receivers are given, not with the
/// decoded bytes.
pub struct WebhookKey(Zeroizing<String>);

impl fmt::Debug for WebhookKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WebhookKey")
    }
}

impl WebhookKey {
    /// Returns the key as the text that is given to webhook receivers.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the HMAC-SHA256, in hex, of the timestamp `at_s`, a dot and `body`. The timestamp lets receivers reject
    /// replayed requests.
    pub fn sign(&self, at_s: u64, body: &[u8]) -> String {
        // This cannot fail, because HMAC accepts keys of any length.
        let Ok(mut mac) = Hmac::<Sha256>::new_from_slice(self.0.as_bytes()) else { return String::new() };
        mac.update(format!("{at_s}.").as_bytes());
        mac.update(body);
        hex::encode(mac.finalize().into_bytes())
    }
}

/// Reads a file that holds any kind of secret. Fails if the file is missing, too large, or accessible to other users.
pub fn read_guarded(path: &Path) -> Result<Zeroizing<Vec<u8>>, SecretError> {
    let io = |source| SecretError::Io { doing: "read", path: path.to_owned(), source };
    let file = File::open(path).map_err(io)?;
    check_mode(path, &file)?;
    let mut text = Zeroizing::new(Vec::new());
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut text).map_err(io)?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(SecretError::TooLarge { path: path.to_owned() });
    }
    Ok(text)
}

/// Atomically writes or replaces a secret file, with mode 0600.
pub(super) fn write_guarded(path: &Path, text: &[u8]) -> Result<(), SecretError> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let fresh = dir.join(format!(".{}.new", uuid::Uuid::new_v4().simple()));
    let write = || {
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&fresh)?;
        file.write_all(text)?;
        file.sync_all()?;
        std::fs::rename(&fresh, path)?;
        File::open(dir)?.sync_all()
    };
    write().map_err(|source| {
        // Ignore the error, because the temporary file may not exist.
        let _ = std::fs::remove_file(&fresh);
        SecretError::Io { doing: "write", path: path.to_owned(), source }
    })
}

/// Returns `prefix` followed by 256 random bits as text. Fails if the operating system provides no random bytes.
pub fn random_token(prefix: &str) -> Result<Zeroizing<String>, SecretError> {
    let mut key = SecretBytes([0; SECRET_BYTES]);
    getrandom::fill(&mut key.0).map_err(|error| SecretError::Random(error.to_string()))?;
    let mut text = Zeroizing::new(String::with_capacity(prefix.len() + SECRET_BYTES.div_ceil(3) * 4));
    text.push_str(prefix);
    BASE64URL.encode_string(key.0, &mut text);
    Ok(text)
}

/// Returns whether `path` is a systemd credential (`LoadCredential=`) in `dir`. The mode of a credential can look too
/// permissive: systemd grants the service's user access through an access control list, whose mask appears as the
/// group's permissions.
fn is_credential(path: &Path, dir: Option<&OsStr>) -> bool {
    let plain = path.components().all(|part| part != Component::ParentDir);
    plain && dir.map(Path::new).is_some_and(|dir| dir.is_absolute() && path.starts_with(dir))
}

/// Refuses a secret file that other users can access.
pub(super) fn check_mode(path: &Path, file: &File) -> Result<(), SecretError> {
    // Check the open file, not the path, so that the file can't be swapped between the check and the read.
    let metadata =
        file.metadata().map_err(|source| SecretError::Io { doing: "read", path: path.to_owned(), source })?;
    let mode = metadata.mode() & 0o7777;
    if is_private(mode, metadata.uid()) || is_credential(path, std::env::var_os(CREDENTIALS).as_deref()) {
        return Ok(());
    }
    Err(SecretError::ModeTooWide { path: path.to_owned(), mode })
}

/// Returns whether only a file's owner can access it. Group read access is allowed for files owned by root, which is
/// how container platforms mount secrets.
fn is_private(mode: u32, owner: u32) -> bool {
    mode & MODE_OTHERS == 0 || (owner == 0 && mode & MODE_OTHERS == MODE_GROUP_READS)
}

fn expand(key: &SecretBytes, cluster_id: &str, info: &str) -> [u8; 32] {
    let mut out = [0; 32];
    Hkdf::<Sha256>::new(Some(cluster_id.as_bytes()), &key.0)
        .expand(info.as_bytes(), &mut out)
        .expect("32 bytes are fewer than HKDF-SHA256's 8,160");
    out
}

/// The cluster's bearer tokens, one for each secret. A token has the format `TOKEN.MARK`, where `MARK` depends on the
/// secret but not on the cluster id. `Debug` shows only the number of tokens.
#[derive(Clone)]
pub struct HttpTokens {
    tokens: Vec<Zeroizing<String>>,
}

impl fmt::Debug for HttpTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HttpTokens({} tokens)", self.tokens.len())
    }
}

impl HttpTokens {
    /// Returns the token that a client sends.
    pub fn first(&self) -> &str {
        &self.tokens[0]
    }

    /// Returns whether `presented` is one of the cluster's tokens. The comparison takes constant time.
    pub fn verify(&self, presented: &str) -> bool {
        let mut found = Choice::from(0);
        for token in &self.tokens {
            // Also accept the token without its `.MARK` suffix, because earlier versions printed it that way.
            let bare = token.split('.').next().unwrap_or_default();
            found |= token.as_bytes().ct_eq(presented.as_bytes()) | bare.as_bytes().ct_eq(presented.as_bytes());
        }
        found.into()
    }

    /// Returns whether the rejected token `presented` was derived from one of the cluster's secrets, but for another
    /// cluster id.
    pub fn is_relative(&self, presented: &str) -> bool {
        let Some((_, presented)) = presented.split_once('.') else { return false };
        let marks = self.tokens.iter().filter_map(|token| token.split_once('.'));
        marks.fold(Choice::from(0), |found, (_, mark)| found | mark.as_bytes().ct_eq(presented.as_bytes())).into()
    }
}

#[cfg(test)]
mod tests {
    use super::{ClusterSecret, is_credential, is_private};
    use std::ffi::OsStr;
    use std::path::Path;

    #[test]
    fn webhooks_are_signed_with_one_hmac_key_per_namespace() {
        let key = |namespace: &str| ClusterSecret::from_bytes([1; 32]).webhook_key("test", namespace);
        // python3 -c 'import hmac; print(hmac.new(b"key", b"7.body", "sha256").hexdigest())'
        let known = super::WebhookKey(zeroize::Zeroizing::new("key".into()));
        assert_eq!(known.sign(7, b"body"), "64089aa581edb495748bb7a47e979f6a761baedb9e06713d14122ec6b656948e");
        assert_eq!(key("a").as_str().len(), 43);
        assert!(key("a").as_str() != key("b").as_str() && key("a").as_str() == key("a").as_str());
    }

    #[test]
    fn systemd_credential_must_be_in_the_credentials_directory() {
        let dir = Some(OsStr::new("/run/credentials/quipu.service"));
        assert!(is_credential(Path::new("/run/credentials/quipu.service/secret"), dir));
        assert!(!is_credential(Path::new("/run/credentials/quipu.service/../secret"), dir));
        assert!(!is_credential(Path::new("/etc/quipu/secret"), dir));
        assert!(!is_credential(Path::new("/etc/quipu/secret"), None));
        assert!(!is_credential(Path::new("secret"), Some(OsStr::new(""))));
    }

    #[test]
    fn secret_file_may_be_group_readable_only_if_root_owns_it() {
        for (mode, owner, private) in [
            (0o600, 1000, true),
            (0o400, 0, true),
            (0o440, 0, true),
            (0o640, 0, true),
            (0o440, 1000, false),
            (0o460, 0, false),
            (0o444, 0, false),
            (0o604, 1000, false),
        ] {
            assert_eq!(is_private(mode, owner), private, "{mode:o} of {owner}");
        }
    }

    #[test]
    fn all_secrets_are_written_as_lines_in_order() {
        let (one, two) = (ClusterSecret::from_bytes([1; 32]), ClusterSecret::from_bytes([2; 32]));
        let text = format!("# old one last\n{}\n\n{}\n", *two.to_line(), *one.to_line());
        let both = ClusterSecret::parse(text.as_bytes(), Path::new("x")).unwrap();
        assert_eq!(*both.to_lines(), format!("{}\n{}\n", *two.to_line(), *one.to_line()));
    }
}
