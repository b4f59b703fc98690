//! Makes the kernel close a TCP connection whose other end has vanished without a word, as after a
//! power cut or an expired NAT entry.

use std::io;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// Well below the four minutes after which some NAT gateways and load balancers forget a connection.
const IDLE: Duration = Duration::from_secs(60);
/// An idle connection survives an outage of almost a minute.
const PROBE_EVERY: Duration = Duration::from_secs(10);
const PROBES: u32 = 6;
/// From the last packet of the other end to the end of the probes.
pub(crate) const SILENCE_MAX: Duration = IDLE.saturating_add(PROBE_EVERY.saturating_mul(PROBES));

/// Probes the connection while it is idle. The other end's kernel answers, however busy its program is.
pub(crate) fn probe_when_idle(tcp: &TcpStream) -> io::Result<()> {
    let keepalive =
        TcpKeepalive::new().with_time(IDLE).with_interval(PROBE_EVERY).with_retries(PROBES);
    SockRef::from(tcp).set_tcp_keepalive(&keepalive)
}

/// Gives up on data that stays undelivered for this long. Linux sends no probes meanwhile, and would
/// retry for 15 minutes. It also uses this limit for the probes, counted from the start of the silence.
///
/// This closes the connection of a live program that reads nothing at all, too.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, clippy::unnecessary_wraps))]
pub(crate) fn limit_delivery(tcp: &TcpStream, limit: Duration) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    SockRef::from(tcp).set_tcp_user_timeout(Some(limit))?;
    Ok(())
}
