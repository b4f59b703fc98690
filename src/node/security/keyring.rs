//! The keys that encrypt and authenticate gossip datagrams.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chacha20poly1305::aead::{Aead as _, Payload};
use chacha20poly1305::{KeyInit as _, XChaCha20Poly1305, XNonce};
use coterie_client::security::{Error, Result, files, random_secret};

/// Long enough that random nonces never repeat.
const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;
/// A forged datagram is tried with every key.
const KEYS_MAX: usize = 16;

/// At least one XChaCha20-Poly1305 key. The first seals, and all of them open.
pub(crate) struct Keyring(Vec<XChaCha20Poly1305>);

impl Keyring {
    /// How much longer a sealed message is than its plaintext.
    pub(crate) const OVERHEAD: usize = NONCE_BYTES + TAG_BYTES;

    /// Reads one base64 key per line. `#` starts a comment.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self> {
        let mut keys = Vec::new();
        for (number, line) in (1..).zip(files::text(bytes)?.lines()) {
            let Some(key) = key_in(line) else { continue };
            let key = STANDARD.decode(key).ok();
            let key = key.and_then(|key| XChaCha20Poly1305::new_from_slice(&key).ok());
            keys.push(key.ok_or_else(|| {
                Error::new(format!(
                    "line {number} is not a gossip key: expected 32 bytes in base64, as `openssl \
                     rand -base64 32` prints them"
                ))
            })?);
        }
        match keys.len() {
            0 => Err(Error::new("the file contains no gossip key")),
            1..=KEYS_MAX => Ok(Self(keys)),
            _ => Err(Error::new(format!("the file has more than {KEYS_MAX} gossip keys"))),
        }
    }

    /// A random nonce, the ciphertext and the tag. `aad` is authenticated but not included.
    pub(crate) fn seal(&self, aad: &[u8], plaintext: &[u8]) -> Vec<u8> {
        let nonce: [u8; NONCE_BYTES] = rand::random();
        let sealed = self.0[0].encrypt(&XNonce::from(nonce), Payload { msg: plaintext, aad });
        let mut message = Vec::with_capacity(plaintext.len() + Self::OVERHEAD);
        message.extend(nonce);
        message.extend(sealed.expect("a datagram is shorter than the cipher's limit"));
        message
    }

    /// The plaintext, if one of the keys sealed the message with this `aad`.
    pub(crate) fn open(&self, aad: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, msg) = sealed.split_first_chunk::<NONCE_BYTES>()?;
        let nonce = XNonce::from(*nonce);
        self.0.iter().find_map(|key| key.decrypt(&nonce, Payload { msg, aad }).ok())
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Keyring({} keys)", self.0.len())
    }
}

/// The key on a line of the file, without its comment.
pub(super) fn key_in(line: &str) -> Option<&str> {
    line.split('#').next().map(str::trim).filter(|key| !key.is_empty())
}

pub(super) fn generate_key() -> String {
    STANDARD.encode(random_secret())
}
