//! The names of the items of register groups.
//!
//! The item `SORT` of the group `GROUP` is the register `GROUP{GROUP}SORT` of database 0. The hash tag
//! puts all items of a group in one slot. The name starts with the group, so that roles and scans by
//! prefix cover it.

use bytes::Bytes;

use crate::types::KEY_BYTES_MAX;

/// A register's stored key also holds the number of its database.
pub const NAME_BYTES_MAX: usize = KEY_BYTES_MAX - 1;
/// Redis clients choose among this many databases. Other clients use database 0.
pub const DATABASES: u8 = 16;
/// The name has the group twice, and two braces.
const GROUP_BYTES_MAX: usize = (NAME_BYTES_MAX - 2) / 2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ItemName {
    pub group: Bytes,
    pub sort: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidName {
    #[error("a register group's name must not be empty")]
    EmptyGroup,
    #[error("a register group's name must not contain a brace")]
    BraceInGroup,
    #[error("a register group's name is limited to {GROUP_BYTES_MAX} bytes, but this one has {0}")]
    LongGroup(usize),
    #[error("a sort key in this group is limited to {bytes_max} bytes, but this one has {bytes}")]
    LongSort { bytes: usize, bytes_max: usize },
}

/// The name of an item's register. With an empty sort key, it is the prefix of all items of the group.
pub fn encode(group: &[u8], sort: &[u8]) -> Result<Bytes, InvalidName> {
    if group.is_empty() {
        return Err(InvalidName::EmptyGroup);
    } else if group.len() > GROUP_BYTES_MAX {
        return Err(InvalidName::LongGroup(group.len()));
    } else if group.iter().any(|byte| b"{}".contains(byte)) {
        return Err(InvalidName::BraceInGroup);
    }
    let bytes_max = NAME_BYTES_MAX - 2 * group.len() - 2;
    if sort.len() > bytes_max {
        return Err(InvalidName::LongSort { bytes: sort.len(), bytes_max });
    }
    Ok([group, b"{", group, b"}", sort].concat().into())
}

/// The name of a *unit*, which a restore writes atomically: all items of a group, or else all other registers with a
/// hash tag.
pub fn unit_name(tag: &[u8], is_group: bool) -> Bytes {
    [if is_group { tag } else { &[] }, b"{", tag, b"}"].concat().into()
}

/// `None` if this register of database 0 is not an item.
pub fn decode(name: &Bytes) -> Option<ItemName> {
    let group = name.iter().position(|&byte| byte == b'{').filter(|_| is_item(name))?;
    Some(ItemName { group: name.slice(..group), sort: name.slice(2 * group + 2..) })
}

/// Whether this register of database 0 is an item.
pub fn is_item(name: &[u8]) -> bool {
    let Some(at) = name.iter().position(|&byte| byte == b'{') else { return false };
    let (group, tagged) = (&name[..at], &name[at + 1..]);
    (1..=GROUP_BYTES_MAX).contains(&at)
        && !group.contains(&b'}')
        && tagged.strip_prefix(group).is_some_and(|rest| rest.first() == Some(&b'}'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_decodes_to_its_group_and_sort_key() {
        assert_eq!(encode(b"inbox/7", b"msg/42").unwrap(), "inbox/7{inbox/7}msg/42");
        for sort in ["", "a", "{g}", "}\0{"] {
            let expected = ItemName { group: "g".into(), sort: sort.into() };
            assert_eq!(decode(&encode(b"g", sort.as_bytes()).unwrap()), Some(expected));
        }
    }

    #[test]
    fn other_names_are_not_items() {
        for name in ["", "g", "{g}a", "{}", "g{h}a", "g{g", "g{gg}", "g}{g}}a", "gg{g}a"] {
            assert_eq!(decode(&name.into()), None, "{name}");
        }
    }

    #[test]
    fn a_name_must_fit_a_register() {
        assert_eq!(encode(b"", b"a"), Err(InvalidName::EmptyGroup));
        assert_eq!(encode(b"a}", b""), Err(InvalidName::BraceInGroup));
        assert_eq!(encode(&[b'g'; 2047], b""), Err(InvalidName::LongGroup(2047)));
        assert_eq!(encode(&[b'g'; 2046], b"s").unwrap().len(), 4095);
        let too_long = InvalidName::LongSort { bytes: 4092, bytes_max: 4091 };
        assert_eq!(encode(b"g", &[b's'; 4092]), Err(too_long));
    }
}
