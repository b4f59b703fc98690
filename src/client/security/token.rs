//! Bearer tokens and their hashes.

use std::fmt;
use std::path::Path;

use coterie_base::text::hex;
use ring::digest::{SHA256, digest};
use ring::rand::SystemRandom;

use super::error::{Error, Result};
use super::files;
use super::secrets::TOKEN_PREFIX;

/// A token must fit in the request headers.
const TOKEN_BYTES_MAX: usize = 4096;

/// A SHA-256 hash. Tokens are random, so a slow password hash would add nothing.
pub type Hash = [u8; 32];

/// A secret that identifies a user.
#[derive(Clone)]
pub struct Token(String);

impl Token {
    /// Ignores surrounding white space.
    pub(crate) fn new(text: &str) -> Result<Self> {
        let text = text.trim();
        if text.is_empty() {
            return Err(Error::new("the token is empty"));
        }
        if text.len() > TOKEN_BYTES_MAX || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Error::new(format!(
                "a token must be one line of at most {TOKEN_BYTES_MAX} ASCII characters, without \
                 spaces"
            )));
        }
        Ok(Self(text.to_owned()))
    }

    pub fn from_file(path: &Path) -> Result<Self> {
        files::parse(path, |bytes| Self::new(files::text(bytes)?))
    }

    pub fn generate() -> Self {
        Self(format!("{TOKEN_PREFIX}{}", hex(&random_secret())))
    }

    /// The secret itself.
    pub fn expose(&self) -> &str {
        &self.0
    }

    pub fn hash(&self) -> Hash {
        sha256(self.0.as_bytes())
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(<redacted>)")
    }
}

pub fn random_secret() -> [u8; 32] {
    let random = ring::rand::generate(&SystemRandom::new());
    random.expect("the operating system provides random bytes").expose()
}

pub fn sha256(bytes: &[u8]) -> Hash {
    let mut hash = Hash::default();
    hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
    hash
}
