//! Converts between replies and Lua values, by the rules of Redis for RESP2.

use bytes::Bytes;
use coterie_protocol::model::register::Score;
use mlua::{Lua, Table, Value};

use crate::reply::{Error, Reply};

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
        Reply::Error(error) => field("err", error.text().as_bytes()),
        Reply::Integer(number) => Ok(Value::Number(number as f64)),
        Reply::Bulk(bytes) | Reply::Double(bytes) | Reply::Text(bytes) => {
            lua.create_string(bytes).map(Value::String)
        }
        Reply::Null | Reply::NullArray => Ok(Value::Boolean(false)),
        Reply::Array(all)
        | Reply::Set(all)
        | Reply::Map(all)
        | Reply::Pairs(all)
        | Reply::Push(all) => {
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
        // As in Redis on x86-64.
        _ if number(value).is_some_and(|it| it.is_nan() || it >= i64::MAX as f64) => {
            Reply::Integer(i64::MIN)
        }
        Value::Integer(number) => Reply::Integer(*number),
        #[expect(clippy::cast_possible_truncation, reason = "Redis truncates too")]
        Value::Number(number) => Reply::Integer(*number as i64),
        Value::String(text) => Reply::Bulk(take(&text.as_bytes())?),
        Value::Table(table) => match (text_field(table, "err"), text_field(table, "ok")) {
            (Some(text), _) => Reply::Error(Error::verbatim(lossy(&take(&text.as_bytes())?))),
            (None, Some(text)) => Reply::Status(take(&text.as_bytes())?),
            (None, None) if depth == DEPTH_MAX => return None,
            (None, None) => table_reply(table, room, depth + 1)?,
        },
        _ => Reply::Null,
    })
}

/// An array, unless a field names a type of RESP3.
fn table_reply(table: &Table, room: &mut usize, depth: usize) -> Option<Reply> {
    let field = |name: &str| table.raw_get::<Value>(name).unwrap_or(Value::Nil);
    let mut convert = |value: &Value| to_reply(value, room, depth);
    if let Some(double) = number(&field("double")) {
        return Some(Reply::Double(double_text(double)));
    } else if let digits @ Value::String(_) = field("big_number") {
        return convert(&digits);
    } else if let Value::Table(verbatim) = field("verbatim_string")
        && let Reply::Bulk(text) = convert(&verbatim.raw_get::<Value>("string").ok()?)?
    {
        return Some(Reply::Text(text));
    }
    Some(if let Value::Table(map) = field("map") {
        let all = map.pairs::<Value, Value>().flatten().flat_map(<[Value; 2]>::from);
        Reply::Map(all.map(|it| convert(&it)).collect::<Option<_>>()?)
    } else if let Value::Table(set) = field("set") {
        let all = set.pairs::<Value, Value>();
        Reply::Set(all.map(|it| convert(&it.ok()?.0)).collect::<Option<_>>()?)
    } else {
        let all = table.sequence_values::<Value>();
        Reply::Array(all.map(|it| convert(&it.ok()?)).collect::<Option<_>>()?)
    })
}

pub(super) fn number(value: &Value) -> Option<f64> {
    value.as_number().or_else(|| value.as_integer().map(|whole| whole as f64))
}

fn double_text(number: f64) -> Bytes {
    Score::new(number).map_or_else(|| "nan".into(), |score| score.to_string().into())
}

/// An argument of `redis.call`.
pub(super) fn to_argument(value: &Value) -> Result<Bytes, Error> {
    match value {
        Value::String(text) => Ok(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Integer(number) => Ok(number.to_string().into()),
        // The sum turns a negative zero into zero.
        Value::Number(number) => Ok(double_text(number + 0.0)),
        _ => Err(Error::fixed("Command arguments must be strings or integers")),
    }
}

fn text_field(table: &Table, name: &str) -> Option<mlua::LuaString> {
    match table.raw_get(name) {
        Ok(Value::String(text)) => Some(text),
        _ => None,
    }
}

pub(super) fn shortened(text: &[u8]) -> String {
    lossy(&text[..text.len().min(1024)])
}

fn lossy(text: &[u8]) -> String {
    String::from_utf8_lossy(text).into_owned()
}
