//! Rewrites the parts of a script that Luau would run differently from Lua 5.1.

/// Puts the sandbox's `__join` inside each `..`, and removes the backslash from the escapes that only
/// Luau knows. Line numbers stay the same.
pub(super) fn translated(mut source: &[u8]) -> Vec<u8> {
    // A script's own metamethod would receive `__join` in place of its operand.
    let joins = find_end(source, b"__concat").is_none();
    let (mut out, mut quote) = (Vec::with_capacity(source.len()), None);
    loop {
        let length = match (quote, source) {
            (_, []) => return out,
            (Some(_), [b'\\', b'x' | b'u' | b'z', ..]) => {
                source = &source[1..];
                1
            }
            (Some(_), [b'\\', _, ..]) => 2,
            (Some(_), [byte, ..]) => {
                quote = quote.filter(|it| it != byte);
                1
            }
            (None, [byte @ (b'"' | b'\'' | b'`'), ..]) => {
                quote = Some(*byte);
                1
            }
            (None, [b'-', b'-', rest @ ..]) => {
                let line = || rest.iter().take_while(|byte| !b"\r\n".contains(byte)).count();
                2 + long_string(rest).unwrap_or_else(line)
            }
            (None, [b'.', b'.', b'.' | b'=', ..]) => 3,
            (None, [b'.', b'.', ..]) if joins => {
                out.extend(b"..__join");
                2
            }
            (None, _) => long_string(source).unwrap_or(1),
        };
        out.extend(&source[..length]);
        source = &source[length..];
    }
}

/// The length of the `[==[ string ]==]` that `text` starts with.
fn long_string(text: &[u8]) -> Option<usize> {
    let rest = text.strip_prefix(b"[")?;
    let level = rest.iter().take_while(|&&byte| byte == b'=').count();
    (rest.get(level) == Some(&b'['))
        .then(|| find_end(text, &[b"]", &rest[..level], b"]"].concat()).unwrap_or(text.len()))
}

fn find_end(text: &[u8], part: &[u8]) -> Option<usize> {
    text.windows(part.len()).position(|it| it == part).map(|at| at + part.len())
}
