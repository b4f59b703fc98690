//! The URL of a Redis server. No message quotes it, because any part may be a misplaced password.

use coterie_protocol::model::register::RegisterKey;

const PORT_DEFAULT: u16 = 6379;

/// `redis[s]://[[user][:password]@]host[:port][/database]`
#[derive(Default, PartialEq, Eq)]
pub struct Url {
    pub uses_tls: bool,
    pub user: Option<Vec<u8>>,
    pub password: Option<Vec<u8>>,
    pub host: String,
    pub port: u16,
    pub database: Option<u8>,
}

impl Url {
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let (uses_tls, rest) =
            split_scheme(text).ok_or("it must start with redis:// or rediss://")?;
        let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
        if rest.contains(['?', '#']) {
            return Err("it cannot have options after `?` or `#`");
        }
        let (address, database) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
            Some((host, port)) => (host, port.parse().map_err(|_| "its port is not valid")?),
            None => (address, PORT_DEFAULT),
        };
        let bracketed = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        if host.is_empty() || (bracketed.is_none() && host.contains(':')) {
            return Err("it needs a host, with brackets around an IPv6 address");
        }
        let number = database.parse().ok().filter(|it| *it < RegisterKey::DATABASES);
        if number.is_none() && !database.is_empty() {
            return Err("its database must be a number from 0 to 15");
        }
        let host = bracketed.unwrap_or(host).to_owned();
        let (user, password) = (decode(user)?, decode(password)?);
        Ok(Self { uses_tls, user, password, host, port, database: number })
    }

    /// Names the server in a message.
    pub fn address(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

/// Whether the scheme asks for TLS, and the rest. `None` if the text is not a Redis URL.
pub fn split_scheme(text: &str) -> Option<(bool, &str)> {
    let (scheme, rest) = text.split_once("://")?;
    match &*scheme.to_ascii_lowercase() {
        "redis" | "valkey" => Some((false, rest)),
        "rediss" | "valkeys" => Some((true, rest)),
        _ => None,
    }
}

/// Decodes percent escapes. `None` if the text is empty.
fn decode(text: &str) -> Result<Option<Vec<u8>>, &'static str> {
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let escape = part.split_at_checked(2).filter(|(digits, _)| !digits.starts_with('+'));
        let escape =
            escape.and_then(|(digits, rest)| Some((u8::from_str_radix(digits, 16).ok()?, rest)));
        let (byte, rest) = escape.ok_or("write a `%` in its user or password as `%25`")?;
        bytes.push(byte);
        bytes.extend_from_slice(rest.as_bytes());
    }
    Ok((!bytes.is_empty()).then_some(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_is_optional_but_the_host() {
        let plain = Url { host: "cache".into(), port: 6379, ..Url::default() };
        assert!(Url::parse("redis://cache/") == Ok(plain));
        let full = Url::parse("REDISS://app:p@ss/:%25%0a@[::1]:7000/15").unwrap();
        assert_eq!(
            (full.uses_tls, full.address(), full.database),
            (true, "[::1]:7000".into(), Some(15))
        );
        assert_eq!(
            (full.user.unwrap(), full.password.unwrap()),
            (b"app".into(), b"p@ss/:%\n".into())
        );
    }

    #[test]
    fn other_urls_are_refused() {
        for rest in ["", "::1", "h:x", "h/16", "h/a", "h?db=1", ":50%@h", ":%zz@h", "user:password"]
        {
            assert!(Url::parse(&format!("redis://{rest}")).is_err(), "{rest}");
        }
        assert!(Url::parse("h:6379").is_err() && Url::parse("http://h").is_err());
    }
}
