"""A Python client logs in and writes one record, for logins.py. The secret is its standard input.

CLIENT ADDRESS AUTHORITY MECHANISM USER VALUE
"""

import logging
import os
import sys
import time

TOPIC = "logins"
SECONDS = 20


def fail(error):
    """Ends at the first error, from any thread: the clients would try again and again."""
    print(error, file=sys.stderr, flush=True)
    os._exit(1)


class Errors(logging.Handler):
    def emit(self, record):
        fail(self.format(record))


def kafka_python(secret, address, authority, mechanism, user, value):
    from kafka import KafkaProducer
    from kafka.net.sasl.oauth import AbstractTokenProvider

    class Token(AbstractTokenProvider):
        def token(self):
            return secret

    logging.getLogger("kafka").addHandler(Errors(logging.ERROR))
    login = {"security_protocol": "SASL_SSL", "sasl_mechanism": mechanism}
    if mechanism == "certificate":
        login = {"security_protocol": "SSL"}
        login.update(ssl_certfile=f"{secret}.pem", ssl_keyfile=f"{secret}.key")
    elif mechanism == "OAUTHBEARER":
        login.update(sasl_oauth_token_provider=Token())
    else:
        login.update(sasl_plain_username=user, sasl_plain_password=secret)
    producer = KafkaProducer(bootstrap_servers=address, ssl_cafile=authority, **login)
    producer.send(TOPIC, value.encode()).get(SECONDS)
    producer.close()


def confluent(secret, address, authority, mechanism, _user, value):
    """Only by a token: kcat does the rest with the same library."""
    from confluent_kafka import Producer

    settings = {
        "bootstrap.servers": address,
        "ssl.ca.location": authority,
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": mechanism,
        "oauth_cb": lambda _: (secret, time.time() + 3600),
        "error_cb": fail,
    }
    producer = Producer(settings)
    producer.produce(TOPIC, value, on_delivery=lambda error, _: error and fail(error))
    if producer.flush(SECONDS):
        fail("the record was not written in time")


if __name__ == "__main__":
    write = {"kafka-python": kafka_python, "confluent-kafka": confluent}[sys.argv[1]]
    write(sys.stdin.read(), *sys.argv[2:])
