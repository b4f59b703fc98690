//! A blocking connection to a Redis server, which pipelines its commands.

use std::io::{self, BufReader, Read, Write};

use coterie_client::security;
pub use coterie_redis::client::{Bounds, Reply, malformed};
use coterie_redis::client::{Parser, encode};

/// Commands are sent in pieces of about this size. The socket's buffers hold a piece, so sending does
/// not wait for a server that has stopped reading until its replies are taken.
const PIECE_BYTES: usize = 48 << 10;

/// The words of a command.
pub type Command<'a> = Vec<&'a [u8]>;

/// A connection, with or without TLS.
pub trait Socket: Read + Write + Send {}

impl<T: Read + Write + Send> Socket for T {}

pub struct Connection(BufReader<Box<dyn Socket>>);

impl Connection {
    pub fn new(socket: Box<dyn Socket>) -> Self {
        Self(BufReader::with_capacity(64 << 10, socket))
    }

    pub fn call(&mut self, command: &[&[u8]], bounds: Bounds) -> io::Result<Reply> {
        Ok(self.pipeline([command.to_vec()], bounds)?.remove(0))
    }

    /// Returns one reply for each command. After an error, the connection is unusable.
    pub fn pipeline<'a>(
        &mut self,
        commands: impl IntoIterator<Item = Command<'a>>,
        bounds: Bounds,
    ) -> io::Result<Vec<Reply>> {
        let (mut commands, mut replies) = (commands.into_iter().peekable(), Vec::new());
        let mut parser = Parser::default();
        while commands.peek().is_some() {
            let (mut piece, mut count) = (Vec::new(), 0);
            while piece.len() < PIECE_BYTES
                && let Some(command) = commands.next()
            {
                encode(&command, &mut piece);
                count += 1;
            }
            let socket = self.0.get_mut();
            socket.write_all(&piece).and_then(|()| socket.flush()).map_err(described)?;
            for _ in 0..count {
                replies.push(parser.read(&mut self.0, bounds).map_err(described)?);
            }
        }
        Ok(replies)
    }
}

/// The result is never a broken pipe, which would pass for a closed standard output.
fn described(error: io::Error) -> io::Error {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, TimedOut, UnexpectedEof, WouldBlock};
    let no_certificate =
        rustls::Error::AlertReceived(rustls::AlertDescription::CertificateRequired);
    io::Error::other(match error.kind() {
        _ if security::tls_error(&error) == Some(&no_certificate) => {
            "the server requires a client certificate (--redis-cert-file)".to_owned()
        }
        WouldBlock | TimedOut => "the server did not respond within --timeout".to_owned(),
        UnexpectedEof | BrokenPipe | ConnectionReset => {
            "the server closed the connection".to_owned()
        }
        _ => security::describe_io(&error),
    })
}
