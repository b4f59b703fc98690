"""Client for Coterie, a leaderless replicated key-value store.

`Client` and `AsyncClient` only perform I/O. They share the operations in `_keys` and `_groups`,
generators that yield the requests and pauses of `_steps` and receive the replies.
"""

from ._async import AsyncClient, AsyncGroup
from ._async_registers import AsyncLock, AsyncRegisterGroup, AsyncRegisters
from ._credentials import Credentials
from ._errors import (
    AccessDeniedError,
    BatchError,
    ClientClosedError,
    CoterieError,
    InvalidRequestError,
    LockLostError,
    LockTimeoutError,
    OutcomeUnknownError,
    RefusedError,
    UnavailableError,
)
from ._sync import Client, Group
from ._sync_registers import Lock, RegisterGroup, Registers
from ._types import (
    DELETE,
    KEEP,
    Consistency,
    Delete,
    Entry,
    Item,
    Merged,
    Outcome,
    Page,
    Put,
    Record,
    Register,
    RegisterEntry,
    RegisterItem,
    RegisterPage,
    Sibling,
    StepOutcome,
    TransactionOutcome,
    Written,
)

__all__ = [
    "DELETE",
    "KEEP",
    "AccessDeniedError",
    "AsyncClient",
    "AsyncGroup",
    "AsyncLock",
    "AsyncRegisterGroup",
    "AsyncRegisters",
    "BatchError",
    "Client",
    "ClientClosedError",
    "Consistency",
    "CoterieError",
    "Credentials",
    "Delete",
    "Entry",
    "Group",
    "InvalidRequestError",
    "Item",
    "Lock",
    "LockLostError",
    "LockTimeoutError",
    "Merged",
    "Outcome",
    "OutcomeUnknownError",
    "Page",
    "Put",
    "Record",
    "RefusedError",
    "Register",
    "RegisterEntry",
    "RegisterGroup",
    "RegisterItem",
    "RegisterPage",
    "Registers",
    "Sibling",
    "StepOutcome",
    "TransactionOutcome",
    "UnavailableError",
    "Written",
]
