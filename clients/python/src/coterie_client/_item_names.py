"""Decodes the keys under which the items of groups are stored.

A key is the group and the sort key, each escaped and terminated, then zero padding, and then two
words that steer its hash into the group's partition. src/base/item.rs defines the format.
"""

from ._xxh3 import xxh3_64

# The items of a group share these bits of their hashes.
GROUP_BITS = 0x3FFF << 50

_ITEM_BITS = (1 << 36) - 1
_TERMINATOR = b"\0\1"
_ESCAPED_ZERO = b"\0\xff"
_STEERING_BYTES = 16
_KEY_BYTES_MIN = 40
_KEY_BYTES_MAX = 239
# XXH3 has one routine up to this length, and another above it. Each needs its own first word.
_SHORT_BYTES_MAX = 128
_SHORT_WORD = bytes.fromhex("dfd46de9839097db")
_LONG_WORD = bytes.fromhex("30c89f7ec9d97873")


def split_item_key(key: bytes) -> tuple[bytes, bytes] | None:
    """The group and the sort key, or None for an ordinary key, even if it looks similar."""
    parts = key.split(_TERMINATOR, 2)
    if len(parts) < 3 or not parts[0] or len(key) > _KEY_BYTES_MAX:
        return None
    group, sort = (part.replace(_ESCAPED_ZERO, b"\0") for part in parts[:2])
    name = b"".join(part.replace(b"\0", _ESCAPED_ZERO) + _TERMINATOR for part in (group, sort))
    length = _key_length(len(name))
    first_word = _SHORT_WORD if length <= _SHORT_BYTES_MAX else _LONG_WORD
    if key[:-8] != name.ljust(length - _STEERING_BYTES, b"\0") + first_word:
        return None
    # Only one last word gives this hash.
    if xxh3_64(key) != (xxh3_64(group) & GROUP_BITS) | (xxh3_64(name) & _ITEM_BITS):
        return None
    return group, sort


def _key_length(name_bytes: int) -> int:
    length = max(name_bytes + _STEERING_BYTES, _KEY_BYTES_MIN)
    return length if length <= _SHORT_BYTES_MAX else max(length, length // 16 * 16 + 8)
