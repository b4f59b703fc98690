//! The front page of the admin port: plain text, or the same text with links for a browser.

use axum::http::{HeaderMap, header};
use axum::response::{Html, IntoResponse, Response};

use super::console;

pub(super) const INDEX: &str = "\
coterie: the admin port of a node

/ui             the console: the whole cluster, live, in a browser
/healthz        liveness: 200, or 503 with the part of the node that is stuck
/readyz         readiness: 200, or 503 with the reason
/servingz       for load balancers: 200 once the node has reached a majority, even if its disk is full
/metrics        Prometheus metrics
/cluster/status the health of the whole cluster, as `coterie status` reports it
/debug/gossip   the members as this node sees them, and where the nodes' views differ
/debug/ring     the replicas of every partition, and the progress of ring changes and rebuilds
/debug/hints    the hints that this node stores for other nodes

The debug pages return JSON, or a table with ?format=text or Accept: text/plain.
";

const HEAD: &str = r#"<!doctype html>
<html lang="en">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<link rel="icon" href="ui/icon.svg">
<title>Coterie admin port</title>"#;

pub(super) async fn page(headers: HeaderMap) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    if !accept.is_some_and(|accept| accept.contains("text/html")) {
        return INDEX.into_response();
    }
    let linked = |line: &str| match line.strip_prefix('/').and_then(|line| line.split_once(' ')) {
        Some((path, rest)) => format!(r#"<a href="{path}">/{path}</a> {rest}"#),
        None => line.to_owned(),
    };
    let lines: Vec<String> = INDEX.lines().map(linked).collect();
    console::protected(Html(format!("{HEAD}\n<pre>{}</pre>\n", lines.join("\n"))).into_response())
}
