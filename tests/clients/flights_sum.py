"""Sums delays by airport: `python flights_sum.py URL SOURCE TARGET`. The sums of a list are committed with its acks."""

import sys
from collections import Counter

import openmessaging.blocking as oms

if __name__ == "__main__":
    url, source, target = sys.argv[1:]
    with (
        oms.connect(url) as mq,
        mq.create_producer() as producer,
        mq.create_pull_consumer(source, "sum", invisible_time=5, prefetch=200) as consumer,
    ):
        while True:
            flights = consumer.batch_receive(200)
            delays = Counter()
            for flight in flights:
                delays[flight.key] += flight.properties["delay"]
            try:
                with producer.transaction() as transaction:
                    transaction.send(target, {"delays": delays, "lines": [each.properties["line"] for each in flights]})
                    transaction.ack(flights)
            except oms.OMSRuntimeException as refusal:
                if refusal.field != "receipt":  # after a lease has ended, its flights come again
                    raise
