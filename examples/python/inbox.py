"""An inbox with one group for each user, and one item for each message.

Usage: python inbox.py [HOST:PORT ...]. The default is 127.0.0.1:7400.
"""

import json
import sys
import uuid
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone

from coterie_client import DELETE, Client, Merged

PAGE_SIZE = 20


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
        self._group = client.group(f"inbox/{user}")

    def deliver(self, text: str, sent: datetime) -> None:
        # Without the random suffix, two messages with the same time would overwrite each other.
        message_id = f"{sortable(sent)}/{uuid.uuid4().hex}"
        self._group.set(message_id, json.dumps({"text": text, "read": False}))

    def newest(self, cursor: str = "") -> tuple[list[Message], str]:
        """Returns a page, and the next page's cursor for a URL. That is empty at the end."""
        page = self._group.page(limit=PAGE_SIZE, reverse=True, page_token=bytes.fromhex(cursor))
        messages = [Message(it.sort.decode(), **json.loads(it.value)) for it in page.items]
        return messages, (page.page_token or b"").hex()

    def mark_read(self, message_id: str) -> None:
        def mark(values: list[bytes]) -> Merged:
            # A message that was deleted stays deleted.
            return json.dumps({**json.loads(values[0]), "read": True}) if values else DELETE

        self._group.update(message_id, mark)

    def delete_before(self, time: datetime) -> int:
        return self._group.delete_range(lt=sortable(time))


def main() -> None:
    with Client(sys.argv[1:] or "127.0.0.1:7400") as client:
        inbox = Inbox(client, user=uuid.uuid4().hex)
        now = datetime.now(timezone.utc)
        for age in range(30):
            inbox.deliver(f"{age} days old", now - timedelta(days=age))
        inbox.deliver("0 days old", now)

        first, cursor = inbox.newest()
        assert [it.text for it in first] == [f"{age} days old" for age in [0, *range(19)]]
        print(f"first page: {first[0].text} to {first[-1].text}")

        # A new message does not shift the next page, as it would with an offset.
        inbox.deliver("just arrived", now + timedelta(seconds=1))
        second, cursor = inbox.newest(cursor)
        assert [it.text for it in second] == [f"{age} days old" for age in range(19, 30)]
        assert not cursor
        print(f"next page: {second[0].text} to {second[-1].text}")

        deleted = inbox.delete_before(now - timedelta(days=7))
        assert deleted == 22
        print(f"deleted {deleted} messages older than a week")

        inbox.mark_read(first[0].id)
        inbox.mark_read(second[0].id)  # This one is deleted.
        left, _ = inbox.newest()
        assert len(left) == 10
        assert [it.id for it in left if it.read] == [first[0].id]
        print(f"{sum(not it.read for it in left)} of {len(left)} messages are unread")


if __name__ == "__main__":
    main()
