//! Shows refusals to the operator, because an application may ignore them.

use std::net::SocketAddr;

use coterie_base::metrics::Reason;
use coterie_base::text::printable;
use coterie_proto::RedisRefusal;
use coterie_redis::Error;

use super::hello::Client;
use super::login::Login;
use super::node::Node;
use super::plan::{Plan, Shape};

/// Bounds what a client can put into the log, and the size of `status` metadata.
const NAME_BYTES_MAX: usize = 48;
const MESSAGE_BYTES_MAX: usize = 192;

/// Counts, logs and remembers the first refusal of a finished plan, if it has one.
pub(super) fn report<B>(
    node: &Node<B>,
    plan: &Plan,
    client: &Client,
    login: &Login,
    from: SocketAddr,
) {
    let of_tasks = plan.tasks.iter().filter_map(|task| task.result.as_ref()?.as_ref().err());
    let mut of_tasks = of_tasks.map(|failure| &failure.error);
    let found = of_tasks.find_map(with_reason).or_else(|| first_in(&plan.shape));
    let Some((error, reason)) = found else { return };
    // The text of an unknown command may be data, so only its metric label is shown.
    let (command, message) = if let Some(name) = error.unsupported() {
        let label = node.meters.unsupported(name.as_bytes());
        let shown = label.as_ref().map(|it| it.to_uppercase().replace('|', " "));
        let shown = shown.as_deref().unwrap_or("this command, whose name is not recorded");
        (label.unwrap_or_default(), format!("Coterie does not support {shown}"))
    } else {
        (plan.counted.map_or("", |it| it.0.name).to_owned(), error.why().to_owned())
    };
    let [name, library] = client.names().map(|it| printable(it, NAME_BYTES_MAX));
    let refusal = RedisRefusal {
        reason: reason.label().to_owned(),
        command,
        message: printable(message.as_bytes(), MESSAGE_BYTES_MAX),
        setting: reason.setting().map(str::to_owned),
        client: from.to_string(),
        name,
        library,
        user: printable(login.user().unwrap_or_default().as_bytes(), NAME_BYTES_MAX),
        is_probe: reason == Reason::UnknownCommand,
        ..RedisRefusal::default()
    };
    let is_new = node.refusals.add(refusal.clone());
    if let Some(suppressed) = node.meters.refused(reason).or(is_new.then_some(0)) {
        let RedisRefusal { reason, command, message, setting, client, name, library, user, .. } =
            refusal;
        let [command, name, library, user] =
            [command, name, library, user].map(|it| Some(it).filter(|it| !it.is_empty()));
        tracing::warn!(
            reason,
            command,
            client,
            client_name = name,
            library,
            user,
            setting,
            suppressed,
            "refused a Redis command: {message}"
        );
    }
}

fn first_in(shape: &Shape) -> Option<(&Error, Reason)> {
    match shape {
        Shape::Failed(failure) => with_reason(&failure.error),
        Shape::Transaction(shapes) => shapes.iter().find_map(first_in),
        _ => None,
    }
}

fn with_reason(error: &Error) -> Option<(&Error, Reason)> {
    Some((error, error.reason()?))
}
