//! Passwords and tokens as clients send them: in gRPC's metadata, and by SASL.

use std::io::{self, Read as _};
use std::path::Path;
use std::{fmt, fs};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::digest::{SHA256, digest};
use subtle::ConstantTimeEq as _;

/// Lets secret scanners recognise a token in source code.
const TOKEN_PREFIX: &str = "quipu_";

const FILE_BYTES_MAX: u64 = 64 << 10;

/// Text that is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

/// The credentials with which a client logs in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Credentials {
    /// A user's name and password.
    Password(String, Secret),
    /// A token's text.
    Token(Secret),
}

/// The stored form of a token. Its secret part is random, so an unsalted hash protects it.
#[derive(Clone, Copy)]
pub struct Token {
    /// The token's id, which is not secret.
    pub id: u64,
    /// SHA-256 of the token's text.
    pub hash: [u8; 32],
}

impl Secret {
    /// Reads a file with one line of UTF-8, without its byte order mark and line ending.
    ///
    /// # Errors
    /// If the file can't be read or has no such line. The message names the file.
    pub fn read(file: &Path) -> io::Result<Secret> {
        let mut text = String::new();
        let read = fs::File::open(file)
            .and_then(|opened| opened.take(FILE_BYTES_MAX).read_to_string(&mut text));
        let line = text.trim_start_matches('\u{feff}').trim_matches(['\r', '\n']);
        let error = match read {
            Ok(_) if !line.is_empty() && !line.contains(['\r', '\n', '\0']) => {
                return Ok(line.into());
            }
            Ok(_) => io::Error::new(io::ErrorKind::InvalidData, "it must have one line of UTF-8"),
            Err(error) => error,
        };
        Err(io::Error::new(error.kind(), format!("can't read {}: {error}", file.display())))
    }

    /// Returns the secret text.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }

    /// Strips the line ending that `echo` leaves in a file or variable; `None` if there is none.
    #[must_use]
    pub fn without_line_end(&self) -> Option<Secret> {
        let line = self.0.trim_end_matches(['\r', '\n']);
        (line.len() < self.0.len()).then(|| line.into())
    }
}

impl<T: Into<String>> From<T> for Secret {
    fn from(text: T) -> Secret {
        Secret(text.into())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

impl Credentials {
    /// The value of the header `authorization` (RFC 7617, RFC 6750).
    #[must_use]
    pub fn to_header(&self) -> Secret {
        Secret(match self {
            Self::Password(user, Secret(password)) => {
                format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
            }
            Self::Token(Secret(token)) => format!("Bearer {}", token.trim()),
        })
    }

    /// Parses the value of the header `authorization`.
    #[must_use]
    pub fn of_header(value: &[u8]) -> Option<Credentials> {
        let (scheme, rest) = str::from_utf8(value).ok()?.split_once(' ')?;
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some(Self::Token(rest.trim().into()));
        }
        let pair = STANDARD.decode(rest.trim()).ok()?;
        let (user, password) = str::from_utf8(&pair).ok()?.split_once(':')?;
        scheme.eq_ignore_ascii_case("basic").then(|| Self::Password(user.into(), password.into()))
    }

    /// Parses SASL PLAIN (RFC 4616). Rejects a request to act as another user.
    #[must_use]
    pub fn of_plain(message: &[u8]) -> Option<Credentials> {
        let (acts_as, rest) = str::from_utf8(message).ok()?.split_once('\0')?;
        let (user, password) = rest.split_once('\0')?;
        ["", user].contains(&acts_as).then(|| Self::Password(user.into(), password.into()))
    }

    /// Reads the token of SASL OAUTHBEARER (RFC 7628).
    #[must_use]
    pub fn of_bearer(message: &[u8]) -> Option<Credentials> {
        let mut pairs = message.split(|byte| *byte == 1).skip(1);
        let header = pairs.find_map(|pair| pair.strip_prefix(b"auth="))?;
        Self::of_header(header).filter(|credentials| matches!(credentials, Self::Token(_)))
    }

    /// Returns the user that an OAUTHBEARER message requests to act as (its authzid), if any.
    #[must_use]
    pub fn bearer_acts_as(message: &[u8]) -> Option<String> {
        let header = String::from_utf8_lossy(message.split(|byte| *byte == 1).next()?);
        let user = header.split(',').nth(1)?.strip_prefix("a=").filter(|name| !name.is_empty())?;
        Some(user.replace("=2C", ",").replace("=3D", "="))
    }
}

impl Token {
    /// The text of a new token.
    #[must_use]
    pub fn text(id: u64, random: [u8; 32]) -> Secret {
        Secret(format!("{TOKEN_PREFIX}{id:016x}_{}", URL_SAFE_NO_PAD.encode(random)))
    }

    /// Derives the stored form of a token. Returns `None` if the text is not a Quipu token.
    #[must_use]
    pub fn of(Secret(text): &Secret) -> Option<Token> {
        let id = u64::from_str_radix(text.strip_prefix(TOKEN_PREFIX)?.get(..16)?, 16).ok()?;
        Some(Token { id, hash: digest(&SHA256, text.as_bytes()).as_ref().try_into().ok()? })
    }

    /// Compares in constant time.
    #[must_use]
    pub fn has_hash(&self, hash: &[u8]) -> bool {
        self.hash[..].ct_eq(hash).into()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_password_is_read_as_it_was_sent(user in "[^:\0]{1,9}", password in "MARK.{0,9}") {
            let sent = Some(Credentials::Password(user.clone(), password.clone().into()));
            let header = sent.as_ref().unwrap().to_header();
            prop_assert_eq!(&Credentials::of_header(header.expose().as_bytes()), &sent);
            let plain =
                |of: &str| Credentials::of_plain([of, &user, &password].join("\0").as_bytes());
            prop_assert_eq!([&plain(""), &plain(&user), &plain(":")], [&sent, &sent, &None]);
            let printed = format!("{sent:?}");
            prop_assert!(!printed.contains("MARK"));
        }

        #[test]
        fn only_a_whole_token_passes(id: u64, random: [u8; 32], cut in 0..66_usize) {
            let text = Token::text(id, random);
            let message = format!("n,,\x01host=a\x01auth=Bearer {}\x01\x01", text.expose());
            let read = Credentials::of_bearer(message.as_bytes());
            prop_assert_eq!(read, Some(Credentials::Token(text.clone())));
            let token = Token::of(&text).unwrap();
            prop_assert_eq!(token.id, id);
            let part = Token::of(&text.0[..cut].into());
            prop_assert!(part.is_none_or(|partial| !partial.has_hash(&token.hash)));
        }
    }
}
