"""Stores, reads, updates and deletes an entity by its id. Its history stays."""

from uuid import uuid4

from quipu import Client, NewEvent

client, key = Client(), f"user-{uuid4()}"
client.create_topic("users", settings={"keys": "indexed"})

created = NewEvent("created", {"name": "Ada", "city": "London"})
client.append("users", created, key=key, expected_version=0)
client.append("users", NewEvent("updated", {"city": "Turin"}), key=key)
user = client.state("users", key)
print(user.state["name"], "lives in", user.state["city"])

client.append("users", NewEvent("deleted", None), key=key, expected_version=user.version)
print("deleted" if client.state("users", key).state is None else "still there")
print("history:", *(event.type for event in client.load("users", key).events))
print("first city:", client.state("users", key, at=1).state["city"])
