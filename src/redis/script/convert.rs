//! Converts between replies and Lua values, by the rules of Redis for RESP2.

use bytes::Bytes;
use mlua::{Lua, Table, Value};

use crate::redis::reply::{Error, Reply};

/// A table can contain itself.
const DEPTH_MAX: usize = 32;
/// What each element of a reply counts toward its size.
const ELEMENT_BYTES: usize = 16;

/// The reply of a command, as a script sees it.
pub(super) fn to_lua(lua: &Lua, reply: Reply) -> mlua::Result<Value> {
    let field = |name: &str, text: &[u8]| {
        lua.create_table_from([(name, lua.create_string(text)?)]).map(Value::Table)
    };
    match reply {
        Reply::Status(text) => field("ok", &text),
        Reply::Error(error) => field("err", error.0.as_bytes()),
        Reply::Integer(number) => Ok(Value::Number(number as f64)),
        Reply::Bulk(bytes) | Reply::Text(bytes) => lua.create_string(bytes).map(Value::String),
        Reply::Null | Reply::NullArray => Ok(Value::Boolean(false)),
        Reply::Array(all) | Reply::Set(all) | Reply::Map(all) | Reply::Push(all) => {
            let table = lua.create_table_with_capacity(all.len(), 0)?;
            all.into_iter().try_for_each(|element| table.raw_push(to_lua(lua, element)?))?;
            Ok(Value::Table(table))
        }
    }
}

/// The reply for a script's result. `None` if it is nested too deeply, or exceeds `room` bytes.
pub(super) fn to_reply(value: &Value, room: &mut usize, depth: usize) -> Option<Reply> {
    let mut take = |text: &[u8]| {
        *room = room.checked_sub(ELEMENT_BYTES + text.len())?;
        Some(Bytes::copy_from_slice(text))
    };
    take(b"")?;
    Some(match value {
        Value::Boolean(true) => Reply::Integer(1),
        Value::Integer(number) => Reply::Integer(*number),
        #[expect(clippy::cast_possible_truncation, reason = "Redis truncates too")]
        Value::Number(number) => Reply::Integer(*number as i64),
        Value::String(text) => Reply::Bulk(take(&text.as_bytes())?),
        Value::Table(table) => match (text_field(table, "err"), text_field(table, "ok")) {
            (Some(text), _) => Reply::Error(lossy(&take(&text.as_bytes())?).into()),
            (None, Some(text)) => Reply::Status(take(&text.as_bytes())?),
            (None, None) if depth == DEPTH_MAX => return None,
            (None, None) => {
                let elements =
                    table.sequence_values().map(|it| to_reply(&it.ok()?, room, depth + 1));
                Reply::Array(elements.collect::<Option<_>>()?)
            }
        },
        _ => Reply::Null,
    })
}

/// An argument of `redis.call`.
pub(super) fn to_argument(value: &Value) -> Result<Bytes, Error> {
    match value {
        Value::String(text) => Ok(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Integer(number) => Ok(number.to_string().into()),
        // The sum turns a negative zero into zero.
        Value::Number(number) => Ok((number + 0.0).to_string().into()),
        _ => Err(Error::fixed("ERR Command arguments must be strings or integers")),
    }
}

/// The text of the error that a script has raised.
pub(super) fn error_text(raised: &Value) -> String {
    match raised {
        Value::Table(table) => text_field(table, "err").map(|text| shortened(&text.as_bytes())),
        Value::String(text) => Some(format!("ERR {}", shortened(&text.as_bytes()))),
        Value::Error(error) => Some(format!("ERR {}", shortened(error.to_string().as_bytes()))),
        _ => None,
    }
    .unwrap_or_else(|| "ERR unknown error".to_owned())
}

fn text_field(table: &Table, name: &str) -> Option<mlua::LuaString> {
    match table.raw_get(name) {
        Ok(Value::String(text)) => Some(text),
        _ => None,
    }
}

fn shortened(text: &[u8]) -> String {
    lossy(&text[..text.len().min(1024)])
}

fn lossy(text: &[u8]) -> String {
    String::from_utf8_lossy(text).into_owned()
}
