import json

from kafka import KafkaConsumer


def handle_event(event):
    print(event, flush=True)


consumer = KafkaConsumer(group_id='event_group', auto_offset_reset='earliest')
consumer.subscribe(['event_topic'])
for event in consumer:
    handle_event(json.loads(event.value.decode('utf-8')))
