"""The names of registers. The item SORT of the register group GROUP is `GROUP{GROUP}SORT`."""

KEY_BYTES_MAX = 4095
# An item's name has the group twice, and two braces.
GROUP_BYTES_MAX = (KEY_BYTES_MAX - 2) // 2


def check_group(group: bytes) -> bytes:
    if not 0 < (size := len(group)) <= GROUP_BYTES_MAX:
        raise ValueError(f"a register group's name has 1 to {GROUP_BYTES_MAX} bytes, not {size}")
    if b"{" in group or b"}" in group:
        raise ValueError("a register group's name must not contain a brace")
    return group


def item_name(group: bytes, sort: bytes) -> bytes:
    prefix = _prefix(group)
    if len(sort) > (room := KEY_BYTES_MAX - len(prefix)):
        raise ValueError(f"a sort key in this group has at most {room} bytes, not {len(sort)}")
    return prefix + sort


def split_item_name(key: bytes) -> tuple[bytes, bytes] | None:
    """The group and the sort key, or None if the register is not an item."""
    group = key.partition(b"{")[0]
    if not group or b"}" in group or not key.startswith(_prefix(group)):
        return None
    return group, key.removeprefix(_prefix(group))


def _prefix(group: bytes) -> bytes:
    return b"%s{%s}" % (group, group)
