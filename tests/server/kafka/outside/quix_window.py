"""Lists the numbers of each key and window of `input` in `output`. Arguments: the brokers, and a window's ms."""

import sys

from quixstreams import Application

application = Application(
    sys.argv[1],
    consumer_group="window",
    auto_offset_reset="earliest",
    processing_guarantee="exactly-once",
    commit_interval=0.2,
)
windows = application.dataframe(application.topic("input")).tumbling_window(int(sys.argv[2]))
listed = windows.reduce(lambda numbers, number: [*numbers, number], lambda number: [number])
listed.final().to_topic(application.topic("output"))
application.run()
