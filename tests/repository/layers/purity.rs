//! The core does not wait, perform I/O, read a clock or draw from ambient randomness.

use std::path::Path;

use super::paths;
use crate::modules::Modules;

/// Consecutive segments of a path. A final `*` stands for the rest of a name.
const IMPURE: &[&str] = &[
    "async",
    "tokio*",
    "std::net::Tcp*",
    "std::net::Udp*",
    "std::fs",
    "std::thread*",
    "std::process",
    "std::env",
    "std::time::Instant",
    "Instant::now",
    "SystemTime*",
    "rand::rng",
    "thread_rng",
    "from_os_rng",
    "try_from_os_rng",
    "println",
    "eprintln",
    "tracing",
];

fn impurities(modules: &Modules) -> Vec<String> {
    let mut found = vec![];
    let core = modules.0.iter().filter(|(at, _)| at.first().is_some_and(|it| it == "protocol"));
    for (at, module) in core {
        for path in paths::named_in(at, module) {
            let path = path.join("::");
            let segments = format!("::{path}::");
            if IMPURE.iter().any(|it| segments.contains(&format!("::{it}::").replace("*::", ""))) {
                found.push(format!("{} uses {path}", at.join("::")));
            }
        }
    }
    found
}

#[test]
fn the_core_is_pure() {
    let directory = crate::files::root().join("src");
    let wrong = impurities(&Modules::parse("mod protocol;", &directory));
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn impure_code_is_found_anywhere_but_in_tests() {
    let is_pure = |code: &str| {
        impurities(&Modules::parse(&format!("mod protocol {{ {code} }}"), Path::new(""))).is_empty()
    };
    for code in [
        "#[cfg(test)]\nmod tests {}\nfn f() { std::fs::read(0); }",
        "use std::{fmt, fs};",
        "use std::net; fn f(_: net::TcpStream) {}",
        "fn f() { use std::time::{Duration, Instant as Clock}; }",
        "mod inner { async fn f() {} }",
        "fn f() { vec![rand::rng()]; }",
    ] {
        assert!(!is_pure(code), "{code}");
    }
    assert!(is_pure("#[cfg(test)] mod tests { use std::fs; }"));
    assert!(is_pure("use rand::rngs; use std::net::SocketAddr; const A: &str = \"std::fs\";"));
}
