"""16 writers withdraw from one account at once, and it is never overdrawn."""

from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

from quipu import Client, NewEvent, Repository

client, key = Client(), f"account-{uuid4()}"
client.create_topic("bank", settings={"keys": "indexed"})
accounts = Repository(client, "bank", 0, lambda balance, event: balance + event.data["amount"])


def withdraw(balance: int) -> list[NewEvent]:
    return [NewEvent("withdrawn", {"amount": -30})] if balance >= 30 else []


client.append("bank", NewEvent("opened", {"amount": 400}), key=key, expected_version=0)
with ThreadPoolExecutor(16) as writers:
    list(writers.map(accounts.execute, [key] * 16, [withdraw] * 16))
account = accounts.load(key)
print(f"balance {account.state} at version {account.version}")
