"""Exceptions. Only OutcomeUnknownError, alone or in a BatchError, leaves a write in doubt."""

from collections.abc import Sequence
from typing import Any

import grpc

from ._sibling import Sibling


class CoterieError(Exception):
    """A failed call.

    Attributes:
        outcome_known: False if the write may have been applied, or may still be applied.
        reason: The node's name for the failure, such as "QUORUM_NOT_REACHED". It is empty if no
            node answered. The client itself can report "CONTENDED" and "GROUP_CHANGED".
        code: The gRPC status code, or None if nothing was attempted.
        address: The address that reported the failure or did not answer.
        attempts: How many attempts the client made.
        request_id: The ID of the write, or None for a read or a register.
        step: The index of the step that could not run, if that is why a transaction was refused.
    """

    outcome_known: bool = True
    reason: str = ""
    code: grpc.StatusCode | None = None
    address: str = ""
    attempts: int = 0
    request_id: bytes | None = None
    step: int | None = None


class InvalidRequestError(CoterieError):
    """The request is malformed or too large. Nothing was written."""


class AccessDeniedError(CoterieError):
    """The credentials are missing or wrong, or the user lacks a role. Nothing was written."""


class RefusedError(CoterieError):
    """The key's state forbids the request, as with TOO_MANY_SIBLINGS. Nothing was written."""


class ConflictError(RefusedError):
    """Concurrent writes left values that differ, and returning one would hide an update.

    To end the conflict, call `update`, or write the merged value with `context`.

    Attributes:
        key: The key that was read or, in a group, the sort key.
        siblings: All concurrent values, latest first.
        deleted: A delete is concurrent with them. There may then be only one.
        context: A write with it replaces the siblings and the delete.
    """

    reason = "CONFLICT"
    code = grpc.StatusCode.FAILED_PRECONDITION
    key: bytes
    siblings: tuple[Sibling, ...]
    deleted: bool
    context: bytes

    @property
    def values(self) -> list[bytes]:
        """The siblings' values, latest first."""
        return [sibling.value for sibling in self.siblings]


class UnavailableError(CoterieError):
    """No node served the request before the timeout. Nothing was written."""


class ClientClosedError(CoterieError):
    """The client is closed. Nothing was written."""


class OutcomeUnknownError(CoterieError):
    """The write may have been applied. To settle it, send it again with `request_id`.

    A write to a register has no request ID, nor has a transaction. Read the register instead.
    A range delete has none either. Repeat it.
    """

    outcome_known = False


class LockTimeoutError(CoterieError):
    """Another holder still had the lock when the wait ended."""


class LockLostError(CoterieError):
    """The lock was lost before its block ended, so another holder may have had it meanwhile."""


class GroupChangedWarning(UserWarning):
    """A query or a count of a register group may show a state that the group never had."""


class BatchError(CoterieError):
    """Some entries of a batch failed. The others succeeded.

    Attributes:
        results: The result or the CoterieError of each entry, in the order of the request.
        errors: The errors, by position in the request.
    """

    def __init__(self, results: Sequence[Any]) -> None:
        super().__init__(results)
        self.results = list(results)
        self.errors = {at: it for at, it in enumerate(results) if isinstance(it, CoterieError)}
        self.outcome_known = all(error.outcome_known for error in self.errors.values())

    def __str__(self) -> str:
        # An unknown outcome matters most, and False sorts first.
        at = min(self.errors, key=lambda at: self.errors[at].outcome_known)
        count = f"{len(self.errors)} of {len(self.results)}"
        return f"{count} entries failed; entry {at}: {self.errors[at]}"

    def __repr__(self) -> str:
        # The default would print every value that was read.
        return f"BatchError({str(self)!r})"
