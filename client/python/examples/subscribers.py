"""Two subscribers each get their type of event, also those from while they were down."""

from itertools import islice

from quipu import Client, Consumer, NewEvent

client = Client()
client.create_topic("shop")


def subscribe(group: str, where: str, count: int) -> None:
    with Consumer(client, "shop", group=group, where=where) as events:
        for event in islice(events, count):
            print(group, event.type, event.data["order"], event.id, event.time)


for orders in ([1], [2, 3]):
    for order in orders:
        client.append("shop", [NewEvent(kind, {"order": order}) for kind in ("placed", "paid")])
    subscribe("billing", 'type == "placed"', len(orders))
    subscribe("shipping", 'type == "paid"', len(orders))
