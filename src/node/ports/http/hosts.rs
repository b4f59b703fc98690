//! Protects an unsecured admin port from DNS rebinding.
//!
//! A web page can make its own name resolve to the node's address, and then read the port through the
//! operator's browser. Its requests still carry that name in the `Host` header. An IP address cannot
//! be rebound, so a request may name any.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::guard;
use crate::config::{Config, SecurityMode};

const REFUSAL: &str = "the admin port does not answer to this host name: use an IP address or \
                       localhost, or add the name to security.admin_hosts\n";

/// The names that requests may use besides `localhost`. `None` allows all.
#[derive(Clone, Debug, Default)]
pub struct Hosts(Option<Arc<[String]>>);

impl Hosts {
    pub(crate) fn of(settings: &Config) -> Self {
        let Config { advertise, security, .. } = settings;
        if security.mode == SecurityMode::Enforced {
            return Self(None);
        }
        let own = [advertise.admin.host(), advertise.client.host()];
        let listed = security.admin_hosts.iter().map(String::as_str).chain(own);
        Self(Some(listed.map(bare_host).collect()))
    }

    /// A request without a host is not from a browser.
    fn allow(&self, request: &Request) -> bool {
        let Some(listed) = &self.0 else { return true };
        let headers = request.headers().get_all(header::HOST).iter();
        let named =
            headers.map(|value| value.to_str().unwrap_or_default()).chain(request.uri().host());
        named.map(bare_host).all(|host| {
            host == "localhost" || host.parse::<IpAddr>().is_ok() || listed.contains(&host)
        })
    }
}

/// Probes show no data, and with TLS the browser has verified the name.
pub(super) async fn check(State(hosts): State<Hosts>, request: Request, next: Next) -> Response {
    if hosts.allow(&request) || guard::is_probe(&request) || guard::uses_tls(&request) {
        return next.run(request).await;
    }
    (StatusCode::FORBIDDEN, REFUSAL).into_response()
}

/// A host without its port, brackets or final dot, in lower case. A tunnel may change the port.
fn bare_host(text: &str) -> String {
    let host = match text.rsplit_once(':') {
        Some((host, port))
            if port.bytes().all(|byte| byte.is_ascii_digit())
                && text.parse::<IpAddr>().is_err() =>
        {
            host
        }
        Some(_) | None => text,
    };
    host.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::routing::get;
    use axum::{Router, middleware};
    use tonic::codegen::Service as _;

    use super::*;

    async fn status(settings: &str, path: &str, host: &str) -> u16 {
        let settings = Config::from_text(&format!("node.name = 'n-0'\n{settings}"), "t").unwrap();
        let layer = middleware::from_fn_with_state(Hosts::of(&settings), check);
        let mut router = Router::new().fallback(get(async || "ok")).layer(layer);
        let request = Request::builder().uri(path).header(header::HOST, host);
        router.call(request.body(Body::empty()).unwrap()).await.unwrap().status().as_u16()
    }

    #[tokio::test]
    async fn an_unsecured_port_answers_only_to_its_own_names_on_every_address() {
        for listen in ["127.0.0.1", "0.0.0.0", "10.0.0.1", "[::]"] {
            let open = format!(
                "listen.admin = '{listen}:7402'\nlisten.insecure = true\nadvertise.admin = 'db:1'\n"
            );
            let named = format!("{open}security.admin_hosts = ['Proxy.example']");
            for host in ["localhost", "LOCALHOST.:9", "10.4.0.9:1", "[::1]", "[fd00::1]:1", "db"] {
                assert_eq!(status(&open, "/metrics", host).await, 200, "{listen} {host}");
            }
            assert_eq!(status(&open, "/metrics", "proxy.example:443").await, 403, "{listen}");
            assert_eq!(status(&named, "/metrics", "proxy.example:443").await, 200, "{listen}");
            for host in ["localhost.example", "127.0.0.1.example", "localhost:1@example", ""] {
                assert_eq!(status(&named, "/ui", host).await, 403, "{listen} {host}");
            }
        }
        assert_eq!(status("", "http://page.example/metrics", "localhost").await, 403);
        let permissive = "security.dir = 'd'\nsecurity.mode = 'permissive'";
        assert_eq!(status(permissive, "/metrics", "page.example").await, 403);
    }

    #[tokio::test]
    async fn probes_and_enforced_ports_take_any_host() {
        for (settings, path) in [("", "/readyz"), ("security.dir = 'd'", "/")] {
            assert_eq!(status(settings, path, "page.example").await, 200, "{settings}");
        }
    }
}
