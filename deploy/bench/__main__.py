"""The verbs of `./dev bench`."""

import signal
import sys

from . import compare

signal.signal(signal.SIGTERM, signal.default_int_handler)
try:
    compare.main(sys.argv[2:])
except KeyboardInterrupt:
    sys.exit("bench: interrupted")
