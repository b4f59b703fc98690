"""The cases of tests/arguments.json, which the CLI and the Rust client run too."""

import inspect
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from cluster import Cluster

from coterie_client import AsyncClient, Client, Credentials, Put, UnavailableError
from coterie_client._arguments import Settings
from coterie_client.transaction import DeleteRange, RequireEmpty, Set

TABLE = json.loads((Path(__file__).parents[3] / "tests/arguments.json").read_text())
CASES = [
    pytest.param(call, outcome, given, id=f"{call} {given}")
    for case in TABLE["cases"]
    for call in case["calls"]
    for outcome in ("accepted", "keeps_ttl", "refused", "unreachable")
    for given in case.get(outcome, [])
    if given.get("except") != "python"
]
UNCHANGED = [(b"old", True)] * 4


def run(client: Any, call: str, name: str, given: dict[str, Any]) -> None:
    kind, verb = call.split(".")
    if kind == "step":
        step = {"delete_range": DeleteRange, "require_empty": RequireEmpty}.get(verb)
        assert client.registers.group(name).transact(
            step(**given) if step else Set("sort", "new", **given)
        )
        return
    space, key = (client.registers if kind.startswith("register") else client), name
    if kind.endswith("item"):
        space, key = space.group(name), "sort"
    if verb == "lock":
        with space.lock(key, wait=0, **given):
            return
    if verb == "set_many":
        space.set_many([Put(key, "new", **given)])
        return
    positional = {
        "set": (key, "new"),
        "update": (key, lambda _: "new"),
        "update_items": ([key], lambda _: ["new"]),
        "delete_range": (),
    }
    getattr(space, verb)(*positional.get(verb, (key,)), **given)


def state(client: Any, name: str) -> list[tuple[bytes, bool] | None]:
    """Each of the four values, and whether it expires."""
    keys = [client.read(name).siblings, client.group(name).read("sort").siblings]
    registers = [client.registers.get(name), client.registers.group(name).get("sort")]
    return [
        *((it[0].value, it[0].expires_at is not None) if it else None for it in keys),
        *((it.value, it.ttl is not None) if it else None for it in registers),
    ]


@pytest.mark.parametrize(("call", "outcome", "given"), CASES)
def test_a_case_has_its_outcome(
    connect: Callable[..., Any],
    cluster: Cluster,
    key: str,
    call: str,
    outcome: str,
    given: dict[str, Any],
) -> None:
    client = connect(cluster.addresses)
    for space in client, client.registers:
        space.set(key, "old", ttl=3600)
        space.group(key).set("sort", "old", ttl=3600)

    def attempt() -> None:
        options = {name: it for name, it in given.items() if name not in ("except", "name")}
        if "context" in options:
            options["context"] = options["context"].encode()
        caller = client
        if "token" in options:
            caller = connect(cluster.addresses, credentials=Credentials(token=options.pop("token")))
        name = given.get("name", "own")
        run(caller, call, {"own": key, "absent": key + "absent"}.get(name, name), options)

    if outcome in ("refused", "unreachable"):
        with pytest.raises(ValueError if outcome == "refused" else UnavailableError):
            attempt()
        assert state(client, key) == UNCHANGED
        return
    attempt()
    if outcome == "keeps_ttl":
        assert sorted(filter(None, state(client, key))) == [(b"new", True), *UNCHANGED[1:]]


@pytest.mark.parametrize("client_type", [Client, AsyncClient])
def test_the_defaults_are_those_of_the_table(client_type: Any) -> None:
    def default(function: Callable[..., Any], name: str) -> object:
        return inspect.signature(function).parameters[name].default

    settings = Settings()
    assert TABLE["defaults"] == {
        "consistency": settings.consistency.lower(),
        "strict": settings.strict,
        "timeout": settings.timeout,
        "attempt_timeout": default(client_type, "attempt_timeout"),
        "lock_ttl": default(client_type("127.0.0.1").registers.lock, "ttl"),
    }
