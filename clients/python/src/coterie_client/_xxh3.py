"""The 64-bit XXH3 hash with seed 0, which places keys on the ring.

The xxhash package would add a compiled dependency for this one function.
"""

import struct
from collections.abc import Iterable

_MASK = (1 << 64) - 1
_PRIMES_32 = (0x9E3779B1, 0x85EBCA77, 0xC2B2AE3D)
_PRIMES_64 = (
    0x9E3779B185EBCA87,
    0xC2B2AE3D27D4EB4F,
    0x165667B19E3779F9,
    0x85EBCA77C2B2AE63,
    0x27D4EB2F165667C5,
)
_MIXERS = (0x165667919E3779F9, 0x9FB21C651E98DF25)
_SECRET = bytes.fromhex(
    "b8fe6c3923a44bbe7c01812cf721ad1cded46de9839097db7240a4a4b7b3671f"
    "cb79e64eccc0e578825ad07dccff7221b8084674f743248ee03590e6813a264c"
    "3c2852bb91c300cb88d0658b1b532ea371644897a20df94e3819ef46a9deacd8"
    "a8fa763fe39c343ff9dcbbc7c70b4f1d8a51e04bcdb45931c89f7ec9d9787364"
    "eac5ac8334d3ebc3c581a0fffa1363eb170ddd51b7f0da49d316552629d4689e"
    "2b16be587d47a1fc8ff8b8d17ad031ce45cb3a8f95160428afd7fbcabb4b407e"
)
_STRIPE_BYTES = 64
_BLOCK_STRIPES = 16


def xxh3_64(data: bytes) -> int:
    """Hashes at least one byte."""
    if len(data) <= 3:
        return _up_to_3(data)
    if len(data) <= 8:
        return _up_to_8(data)
    if len(data) <= 16:
        return _up_to_16(data)
    if len(data) <= 128:
        return _up_to_128(data)
    return _up_to_240(data) if len(data) <= 240 else _long(data)


def _up_to_3(data: bytes) -> int:
    value = data[0] << 16 | data[len(data) // 2] << 24 | data[-1] | len(data) << 8
    value ^= _number(_SECRET[:4]) ^ _number(_SECRET[4:8])
    value = (value ^ value >> 33) * _PRIMES_64[1] & _MASK
    value = (value ^ value >> 29) * _PRIMES_64[2] & _MASK
    return value ^ value >> 32


def _up_to_8(data: bytes) -> int:
    value = _number(data[-4:] + data[:4]) ^ _word(_SECRET, 8) ^ _word(_SECRET, 16)
    value ^= (value << 49 | value >> 15) ^ (value << 24 | value >> 40)
    value = (value & _MASK) * _MIXERS[1] & _MASK
    value = (value ^ (value >> 35) + len(data)) * _MIXERS[1] & _MASK
    return value ^ value >> 28


def _up_to_16(data: bytes) -> int:
    low = _number(data[:8]) ^ _word(_SECRET, 24) ^ _word(_SECRET, 32)
    high = _number(data[-8:]) ^ _word(_SECRET, 40) ^ _word(_SECRET, 48)
    return _avalanche(len(data) + _number(low.to_bytes(8, "big")) + high + _fold(low * high))


def _up_to_128(data: bytes) -> int:
    total = len(data) * _PRIMES_64[0]
    for at in range(0, (len(data) + 1) // 2, 16):
        total += _mix(data, at, 2 * at) + _mix(data, len(data) - 16 - at, 2 * at + 16)
    return _avalanche(total)


def _up_to_240(data: bytes) -> int:
    head = sum(_mix(data, at, at) for at in range(0, 128, 16))
    rest = sum(_mix(data, at, at - 125) for at in range(128, len(data) - 15, 16))
    last = _mix(data, len(data) - 16, 119)
    return _avalanche(_avalanche(len(data) * _PRIMES_64[0] + head) + rest + last)


def _long(data: bytes) -> int:
    lanes = [_PRIMES_32[2], *_PRIMES_64[:4], _PRIMES_32[1], _PRIMES_64[4], _PRIMES_32[0]]
    for stripe in range((len(data) - 1) // _STRIPE_BYTES):
        _accumulate(lanes, _stripe(data, stripe * _STRIPE_BYTES), 8 * (stripe % _BLOCK_STRIPES))
        if (stripe + 1) % _BLOCK_STRIPES == 0:
            keyed = zip(lanes, _stripe(_SECRET, 128), strict=True)
            lanes = [(lane ^ lane >> 47 ^ key) * _PRIMES_32[0] & _MASK for lane, key in keyed]
    _accumulate(lanes, _stripe(data, len(data) - _STRIPE_BYTES), 121)
    merged = sum(_mix(struct.pack("<8Q", *lanes), at, at + 11) for at in range(0, 64, 16))
    return _avalanche(len(data) * _PRIMES_64[0] + merged)


def _accumulate(lanes: list[int], words: Iterable[int], secret_at: int) -> None:
    for lane, (word, key) in enumerate(zip(words, _stripe(_SECRET, secret_at), strict=True)):
        high, low = divmod(word ^ key, 1 << 32)
        lanes[lane] = lanes[lane] + high * low & _MASK
        lanes[lane ^ 1] = lanes[lane ^ 1] + word & _MASK


def _mix(data: bytes, at: int, secret_at: int) -> int:
    low = _word(data, at) ^ _word(_SECRET, secret_at)
    return _fold(low * (_word(data, at + 8) ^ _word(_SECRET, secret_at + 8)))


def _avalanche(value: int) -> int:
    value &= _MASK
    value = (value ^ value >> 37) * _MIXERS[0] & _MASK
    return value ^ value >> 32


def _fold(product: int) -> int:
    return product & _MASK ^ product >> 64


def _stripe(data: bytes, at: int) -> tuple[int, ...]:
    return struct.unpack_from("<8Q", data, at)


def _word(data: bytes, at: int) -> int:
    return _number(data[at : at + 8])


def _number(data: bytes) -> int:
    return int.from_bytes(data, "little")
