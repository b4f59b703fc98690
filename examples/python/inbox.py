"""An inbox with an exact unread count. Each user has one register group, with these items:

    msg/ID      a message
    receipt/ID  proof of its delivery, which outlives a deleted message
    unread      the number of unread messages, which changes in the same transactions as they do

Usage: python inbox.py [HOST:PORT ...]. The default is 127.0.0.1:7400.
"""

import json
import sys
import uuid
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone

from coterie_client import Client, OutcomeUnknownError
from coterie_client.transaction import Delete, Increment, Set

PAGE_SIZE = 20
# A transaction can have 256 steps, and its items can hold 4 MiB.
DELETES_PER_TRANSACTION = 100
TEXT_BYTES_MAX = 32 << 10
# For this long, a repeated delivery cannot bring back a message that was deleted.
RECEIPT_TTL = timedelta(days=1)
DELIVERY_ATTEMPTS = 3


@dataclass(frozen=True)
class Message:
    id: str
    text: str
    read: bool


def sortable(time: datetime) -> str:
    """Times in UTC with a fixed width sort chronologically, byte by byte."""
    return time.astimezone(timezone.utc).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


class Inbox:
    def __init__(self, client: Client, user: str) -> None:
        self._group = client.registers.group(f"inbox/{user}")

    def deliver(self, text: str, sent: datetime, sender_id: str | None = None) -> None:
        """It is safe to repeat with the same `sent` and `sender_id`, the sender's ID for it."""
        if len(json.dumps(text)) > TEXT_BYTES_MAX:
            raise ValueError("the message is too long")
        # Without the suffix, two messages with the same time would count as one.
        message_id = f"{sortable(sent)}/{sender_id or uuid.uuid4().hex}"
        steps = [
            Set(f"receipt/{message_id}", "", ttl=RECEIPT_TTL, if_absent=True),
            Set(f"msg/{message_id}", json.dumps({"text": text, "read": False}), if_absent=True),
            Increment("unread"),
        ]
        for attempt in range(1, DELIVERY_ATTEMPTS + 1):
            try:
                # If a condition fails, an earlier attempt has delivered and counted the message.
                self._group.transact(*steps)
                return
            except OutcomeUnknownError:
                if attempt == DELIVERY_ATTEMPTS:
                    raise

    def unread(self) -> int:
        count = self._group.get("unread")
        return int(count.value) if count else 0

    def newest(self, cursor: str = "") -> tuple[list[Message], str]:
        """Returns a page, and the next page's cursor for a URL. That is empty at the end."""
        token = bytes.fromhex(cursor)
        page = self._group.page(prefix="msg/", limit=PAGE_SIZE, reverse=True, page_token=token)
        messages = [
            Message(it.sort.decode().removeprefix("msg/"), **json.loads(it.value))
            for it in page.items
        ]
        return messages, (page.page_token or b"").hex()

    def mark_read(self, message_id: str) -> None:
        stored = self._group.get(f"msg/{message_id}")
        if stored is None or (message := json.loads(stored.value))["read"]:
            return
        # The version no longer matches if another call has marked or deleted the message since.
        # A message that was deleted stays deleted, and none is subtracted twice.
        marked = json.dumps({**message, "read": True})
        self._group.transact(
            Set(f"msg/{message_id}", marked, if_version=stored.version), Increment("unread", -1)
        )

    def delete_before(self, time: datetime) -> int:
        end = f"msg/{sortable(time)}"
        deleted = 0
        while old := list(self._group.query(prefix="msg/", lt=end, limit=DELETES_PER_TRANSACTION)):
            deletes = [Delete(it.sort, if_version=it.version) for it in old]
            unread = sum(not json.loads(it.value)["read"] for it in old)
            # If one of them has changed since the query, nothing is deleted. The loop reads again.
            if self._group.transact(*deletes, Increment("unread", -unread)):
                deleted += len(old)
        return deleted


def main() -> None:
    with Client(sys.argv[1:] or "127.0.0.1:7400") as client:
        inbox = Inbox(client, user=uuid.uuid4().hex)
        now = datetime.now(timezone.utc)
        for age in [*range(30), 0]:
            inbox.deliver(f"{age} days old", now - timedelta(days=age), sender_id=f"mail-{age}")
        assert inbox.unread() == 30
        print(f"31 deliveries, one of them repeated: {inbox.unread()} unread messages")

        first, cursor = inbox.newest()
        assert [it.text for it in first] == [f"{age} days old" for age in range(20)]
        print(f"first page: {first[0].text} to {first[-1].text}")

        # A new message does not shift the next page, as it would with an offset.
        inbox.deliver("just arrived", now + timedelta(seconds=1))
        second, cursor = inbox.newest(cursor)
        assert [it.text for it in second] == [f"{age} days old" for age in range(20, 30)]
        assert not cursor
        print(f"next page: {second[0].text} to {second[-1].text}")

        inbox.mark_read(second[1].id)
        deleted = inbox.delete_before(now - timedelta(days=7))
        assert deleted == 22
        print(f"deleted {deleted} messages older than a week")

        inbox.mark_read(first[0].id)
        # Neither of these brings a deleted message back.
        inbox.mark_read(second[0].id)
        inbox.deliver("29 days old", now - timedelta(days=29), sender_id="mail-29")
        left, _ = inbox.newest()
        assert len(left) == 9
        assert [it.id for it in left if it.read] == [first[0].id]
        assert inbox.unread() == 8
        print(f"{inbox.unread()} of {len(left)} messages are unread")


if __name__ == "__main__":
    main()
