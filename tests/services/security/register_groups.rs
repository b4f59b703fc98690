//! Roles give a user the same items through transactions and queries as through single calls.

use coterie::client::Error;
use coterie::client::registers::{Condition, Query, Step};
use tonic::Code;

use super::node::{Node, USERS, WITHIN};
use crate::common::wait_until;

/// It may read the group's messages, and write all its items.
const COURIER: (&str, &str) = ("courier", r#""read:app/g{app/g}msg/", "write:app/g{""#);

fn is_denied<T>(result: Result<T, Error>) -> bool {
    result.is_err_and(|error| error.code() == Code::PermissionDenied)
}

#[tokio::test]
async fn each_step_needs_the_roles_of_the_single_call_and_reveals_no_more() {
    let node = Node::start("enforced").await;
    node.set_users(&[&USERS[..], &[COURIER]].concat());
    let group = |user, name| {
        node.client_of(user).connect([node.client.to_string()]).unwrap().registers().group(name)
    };
    let [admin, reader, writer, outsider, courier] =
        ["admin", "reader", "writer", "outsider", "courier"].map(|user| group(user, "app/g"));
    let is_served = async || courier.transact([Step::get("msg/1")]).await.is_ok();
    wait_until(WITHIN, "the courier is not served", is_served).await;
    admin.transact([Step::set("secret", "7"), Step::set("old", "8")]).await.unwrap();

    let blind = writer.transact([Step::set("msg/1", "hi"), Step::delete("old")]).await.unwrap();
    assert!(blind.succeeded && !blind.steps[1].deleted && blind.steps[1].register.is_none());
    for revealing in [
        Step::get("secret"),
        Step::set("secret", "0").keep_ttl(),
        Step::set("secret", "0").when(Condition::Present),
        Step::delete("secret").when(Condition::Present),
        Step::increment("secret", 1),
        Step::expire("secret", None),
    ] {
        for user in [&writer, &courier, &outsider] {
            let steps = [Step::set("msg/2", "never"), revealing.clone()];
            assert!(is_denied(user.transact(steps).await), "{revealing:?}");
        }
    }
    assert!(is_denied(reader.transact([Step::get("secret"), Step::delete("msg/1")]).await));
    assert_eq!(reader.transact([Step::get("secret")]).await.unwrap().steps[0].integer(), Some(7));
    assert!(is_denied(group("courier", "app/g2").transact([Step::delete("a")]).await));

    let steps = [Step::get("msg/1").when(Condition::Absent), Step::set("secret", "0")];
    let failed = courier.transact(steps).await.unwrap();
    assert!(!failed.succeeded && failed.steps[0].register.is_some());
    assert_eq!(failed.steps[1].register, None);

    for user in [&writer, &courier, &outsider] {
        let denied = user.query(Query::all()).next().await;
        let message = denied.as_ref().unwrap_err().message();
        assert!(!message.contains("scan"), "{message}");
        assert!(is_denied(denied));
    }
    assert_eq!(courier.query(Query::all().prefix("msg/")).collect().await.unwrap().len(), 1);
    assert!(is_denied(courier.count(Query::all()).await));
    assert_eq!(courier.count(Query::all().prefix("msg/")).await.unwrap(), 1);
    let items = reader.query(Query::all()).collect().await.unwrap();
    assert_eq!(items.iter().map(|item| &item.value[..]).collect::<Vec<_>>(), [&b"hi"[..], b"7"]);
}
