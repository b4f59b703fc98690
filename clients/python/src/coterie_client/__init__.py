"""Client for Coterie, a leaderless replicated key-value store.

`Client` and `AsyncClient` only perform I/O. They share the operations in `_keys` and `_groups`,
generators that yield the requests and pauses of `_steps` and receive the replies.
"""

from ._async import AsyncClient, AsyncGroup
from ._async_registers import AsyncLock, AsyncRegisterGroup, AsyncRegisterQuery, AsyncRegisters
from ._credentials import Credentials
from ._errors import (
    AccessDeniedError,
    BatchError,
    ClientClosedError,
    ConflictError,
    CoterieError,
    GroupChangedWarning,
    InvalidRequestError,
    LockLostError,
    LockTimeoutError,
    OutcomeUnknownError,
    RefusedError,
    UnavailableError,
)
from ._numbers import numeric_sort_key
from ._sibling import Sibling
from ._sync import Client, Group
from ._sync_registers import Lock, RegisterGroup, RegisterQuery, Registers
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
    ScanPage,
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
    "AsyncRegisterQuery",
    "AsyncRegisters",
    "BatchError",
    "Client",
    "ClientClosedError",
    "ConflictError",
    "Consistency",
    "CoterieError",
    "Credentials",
    "Delete",
    "Entry",
    "Group",
    "GroupChangedWarning",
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
    "RegisterQuery",
    "Registers",
    "ScanPage",
    "Sibling",
    "StepOutcome",
    "TransactionOutcome",
    "UnavailableError",
    "Written",
    "numeric_sort_key",
]
