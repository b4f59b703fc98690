//! `cjson.encode` and `cjson.decode`. Unlike strict JSON, strings are bytes, and numbers may be
//! hexadecimal or infinite. Each function returns its result, or nil and the text of an error.

use mlua::{Lua, LuaString, Table, Value};

use super::convert::number;
use super::running::check_limits;

/// The output is outside the virtual machine's memory limit, and tables can share their elements.
const OUTPUT_BYTES_MAX: usize = 16 << 20;
/// Each byte with the letter of its escape sequence.
const ESCAPES: [&[u8; 2]; 8] =
    [b"\"\"", b"\\\\", b"//", b"\x08b", b"\x0cf", b"\nn", b"\rr", b"\tt"];

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Limit(#[from] mlua::Error),
}

struct Encoder<'a> {
    lua: &'a Lua,
    out: Vec<u8>,
    depth_max: usize,
    digits: usize,
    allows_nan: bool,
}

struct Decoder<'a> {
    lua: &'a Lua,
    text: &'a [u8],
    at: usize,
    depth_max: usize,
}

pub(super) fn encode(
    lua: &Lua,
    (value, depth_max, digits, allows_nan): (Value, usize, usize, bool),
) -> mlua::Result<(Value, Option<String>)> {
    let mut encoder = Encoder { lua, out: Vec::new(), depth_max, digits, allows_nan };
    let result = encoder.value(&value, 1);
    returned(result.and_then(|()| Ok(Value::String(lua.create_string(&encoder.out)?))))
}

pub(super) fn decode(
    lua: &Lua,
    (text, depth_max): (LuaString, usize),
) -> mlua::Result<(Value, Option<String>)> {
    let text = text.as_bytes();
    let mut decoder = Decoder { lua, text: &text, at: 0, depth_max };
    returned(decoder.value(1).and_then(|value| decoder.expect(0, "the end").map(|()| value)))
}

fn returned(result: Result<Value, Failure>) -> mlua::Result<(Value, Option<String>)> {
    match result {
        Ok(value) => Ok((value, None)),
        Err(Failure::Invalid(why)) => Ok((Value::Nil, Some(why))),
        Err(Failure::Limit(error)) => Err(error),
    }
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<(), Failure> {
        check_limits(self.lua)?;
        let length = value.as_string().map_or(0, |text| text.as_bytes().len());
        if self.out.len() + length > OUTPUT_BYTES_MAX {
            return Err(mlua::Error::MemoryError(String::new()).into());
        }
        match (value, number(value)) {
            (_, Some(it)) if it.is_finite() || self.allows_nan => {
                self.out.extend(rounded(it, self.digits).bytes());
            }
            (_, Some(_)) => return Err(cannot_encode("number", "must not be NaN or Inf")),
            (Value::Nil | Value::LightUserData(_), _) => self.out.extend(b"null"),
            (Value::Boolean(flag), _) => self.out.extend(flag.to_string().bytes()),
            (Value::String(text), _) => self.string(&text.as_bytes()),
            (Value::Table(table), _) => self.table(table, depth)?,
            _ => return Err(cannot_encode(value.type_name(), "type not supported")),
        }
        Ok(())
    }

    fn string(&mut self, text: &[u8]) {
        self.out.push(b'"');
        for &byte in text {
            match ESCAPES.iter().find(|pair| pair[0] == byte) {
                Some(pair) => self.out.extend([b'\\', pair[1]]),
                None if byte.is_ascii_control() => {
                    self.out.extend(format!("\\u{byte:04x}").bytes());
                }
                None => self.out.push(byte),
            }
        }
        self.out.push(b'"');
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<(), Failure> {
        if depth > self.depth_max {
            return Err(Failure::Invalid(format!("Cannot serialise, excessive nesting ({depth})")));
        }
        if let length @ 1.. = self.array_length(table)? {
            for index in 1..=length {
                self.out.push(if index == 1 { b'[' } else { b',' });
                self.value(&table.raw_get::<Value>(index)?, depth + 1)?;
            }
            self.out.push(b']');
            return Ok(());
        }
        self.out.push(b'{');
        for (index, pair) in table.pairs::<Value, Value>().enumerate() {
            let (key, value) = pair?;
            let quote = number(&key).map(|_| b'"');
            if quote.is_none() && !key.is_string() {
                return Err(cannot_encode(key.type_name(), "table key must be a number or string"));
            }
            self.out.extend((index > 0).then_some(b','));
            self.out.extend(quote);
            self.value(&key, depth)?;
            self.out.extend(quote);
            self.out.push(b':');
            self.value(&value, depth + 1)?;
        }
        self.out.push(b'}');
        Ok(())
    }

    /// The highest key if all are positive integers, or else 0.
    fn array_length(&self, table: &Table) -> Result<i64, Failure> {
        let (mut highest, mut count) = (0, 0);
        for pair in table.pairs::<Value, Value>() {
            check_limits(self.lua)?;
            let Value::Integer(key @ 1..) = pair?.0 else { return Ok(0) };
            (highest, count) = (key.max(highest), count + 1);
        }
        // These are cjson's default bounds for a sparse array, whose holes would each be encoded as `null`.
        if highest > 10 && highest > 2 * count {
            return Err(cannot_encode("table", "excessively sparse array"));
        }
        Ok(highest)
    }
}

fn cannot_encode(kind: &str, why: &str) -> Failure {
    Failure::Invalid(format!("Cannot serialise {kind}: {why}"))
}

/// C's `%g`, with 1 to 14 significant digits.
fn rounded(number: f64, digits: usize) -> String {
    let text = format!("{number:.*e}", digits - 1);
    let Some((mantissa, exponent)) = text.split_once('e') else { return text.to_lowercase() };
    let parse = |part: &str| part.parse::<f64>().expect("it is a formatted number");
    if (-4.0..digits as f64).contains(&parse(exponent)) {
        parse(&text).to_string()
    } else {
        format!("{}e{:+03}", parse(mantissa), parse(exponent))
    }
}

impl Decoder<'_> {
    /// The first byte of the next token, or 0 at the end.
    fn peek(&mut self) -> u8 {
        self.at += self.rest().iter().take_while(|byte| b" \t\r\n".contains(byte)).count();
        self.rest().first().copied().unwrap_or(0)
    }

    fn rest(&self) -> &[u8] {
        self.text.get(self.at..).unwrap_or_default()
    }

    fn accept(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == byte;
        self.at += usize::from(is_next);
        is_next
    }

    fn expect(&mut self, byte: u8, expected: &str) -> Result<(), Failure> {
        if self.accept(byte) { Ok(()) } else { Err(self.unexpected(expected)) }
    }

    fn unexpected(&mut self, expected: &str) -> Failure {
        let found = match self.peek() {
            0 => "T_END",
            b']' => "T_ARR_END",
            b'}' => "T_OBJ_END",
            b'"' => "T_STRING",
            b'0'..=b'9' => "T_NUMBER",
            _ => "invalid token",
        };
        self.invalid(&format!("Expected {expected} but found {found}"))
    }

    fn invalid(&self, why: &str) -> Failure {
        Failure::Invalid(format!("{why} at character {}", self.at + 1))
    }

    fn value(&mut self, depth: usize) -> Result<Value, Failure> {
        check_limits(self.lua)?;
        let (end, expected) = match self.peek() {
            b'[' => (b']', "comma or array end"),
            b'{' => (b'}', "comma or object end"),
            b'"' => return self.string("value"),
            _ => return self.word().ok_or_else(|| self.unexpected("value")),
        };
        if depth > self.depth_max {
            return Err(self.invalid(&format!("Found too many nested data structures ({depth})")));
        }
        self.at += 1;
        let (table, mut count) = (self.lua.create_table()?, 0);
        while !self.accept(end) {
            if count > 0 {
                self.expect(b',', expected)?;
            }
            count += 1;
            let mut key = Value::Integer(count);
            if end == b'}' {
                key = self.string("object key string")?;
                self.expect(b':', "colon")?;
            }
            table.raw_set(key, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn word(&mut self) -> Option<Value> {
        let ends = |byte: &u8| !byte.is_ascii_alphanumeric() && !b"+-.".contains(byte);
        let word = str::from_utf8(self.rest().split(ends).next()?).ok()?;
        let value = match word {
            "null" => Value::NULL,
            "true" | "false" => Value::Boolean(word == "true"),
            _ if word.starts_with('.') => return None,
            _ => Value::Number(word.parse().ok().or_else(|| {
                let text = Value::String(self.lua.create_string(word).ok()?);
                self.lua.coerce_number(text).ok()?
            })?),
        };
        self.at += word.len();
        Some(value)
    }

    fn string(&mut self, expected: &str) -> Result<Value, Failure> {
        self.expect(b'"', expected)?;
        let mut out = Vec::new();
        let found = loop {
            self.at += match self.rest() {
                [] | [0, ..] => break "unexpected end of string",
                [b'"', ..] => {
                    self.at += 1;
                    return Ok(Value::String(self.lua.create_string(out)?));
                }
                rest @ [b'\\', b'u', ..] => {
                    let mut chars = char::decode_utf16(
                        rest.as_chunks::<6>().0.iter().copied().map_while(code_unit),
                    );
                    let Some(Ok(it)) = chars.next() else { break "invalid unicode escape code" };
                    out.extend(it.encode_utf8(&mut [0; 4]).bytes());
                    6 * it.len_utf16()
                }
                [b'\\', rest @ ..] => {
                    let pair = ESCAPES.iter().find(|pair| rest.first() == Some(&pair[1]));
                    let Some(pair) = pair else { break "invalid escape code" };
                    out.push(pair[0]);
                    2
                }
                [byte, ..] => {
                    out.push(*byte);
                    1
                }
            };
        };
        Err(self.invalid(&format!("Expected {expected} but found {found}")))
    }
}

fn code_unit(escape: [u8; 6]) -> Option<u16> {
    let digits = escape.strip_prefix(b"\\u").filter(|digits| digits[0] != b'+')?;
    u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}
