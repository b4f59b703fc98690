"""Scans in key order, against a real cluster."""

import pytest

NUMBERS = [f"{it:02}" for it in range(12)]


@pytest.fixture(params=["keys", "registers"])
def space(request, client, key):
    """A key space with twelve keys under the prefix `key`."""
    space = client if request.param == "keys" else client.registers
    for number in reversed(NUMBERS):
        space.set(key + number, number)
    return space


def values(entries):
    return [it.value.decode() for it in entries]


def test_a_scan_is_sorted_within_its_bounds(space, key):
    assert values(space.scan(key)) == NUMBERS
    assert values(space.scan(key, gt=key + "02", lte=key + "05")) == ["03", "04", "05"]
    assert values(space.scan(key, lt=key + "09", reverse=True, limit=2)) == ["08", "07"]
    assert sorted(values(space.scan(key, sorted=False))) == NUMBERS


def test_pages_continue_from_their_tokens(space, key):
    pages = [space.page(key, limit=5, reverse=True)]
    while token := pages[-1].page_token:
        pages.append(space.page(key, limit=5, reverse=True, page_token=token))
    assert [len(page.entries) for page in pages] == [5, 5, 2]
    assert values(it for page in pages for it in page.entries) == NUMBERS[::-1]


def test_each_group_is_named_once(space, key):
    for name in "cab":
        for sort in "12":
            space.group(key + name).set(sort, "")
    assert [it.decode() for it in space.groups(key)] == [key + it for it in "abc"]
    assert [it.decode() for it in space.groups(key, gt=key + "a", limit=1)] == [key + "b"]


@pytest.mark.parametrize("options", [{"limit": 1}, {"reverse": True}, {"gte": "a"}])
def test_an_unsorted_scan_has_no_order(client, options):
    with pytest.raises(ValueError, match="always sorted"):
        client.scan("a", sorted=False, **options)
