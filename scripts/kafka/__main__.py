"""Checks Quipu against a real Apache Kafka broker.

    python3 scripts/kafka target/debug [compare] [migrate]

The first argument is the folder of quipud and quipu; without more, both checks run.
The exit code is 0 if they passed, 1 if not, and 77 where Java or Kafka can't be had.
"""

import signal
import sys
import tempfile
from pathlib import Path

# BEFORE the imports below, which would leave compiled files in the source.
sys.dont_write_bytecode = True
SCRIPTS = Path(__file__).resolve().parent.parent
sys.path += [str(SCRIPTS / "clients"), str(SCRIPTS / "peers")]

import apache
from compare import compare
from migrate import migrate, mirror_maker_jars
from processes import Failed

CHECKS = {"compare": compare, "migrate": migrate}

SKIPPED = 77


def main() -> int:
    names = sys.argv[2:] or list(CHECKS)
    if len(sys.argv) < 2 or not set(names) <= CHECKS.keys():
        print(__doc__, file=sys.stderr)
        return 2
    # Unwinds, so that the brokers end too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        apache.java(apache.jars())
        mirror_maker_jars()
    except Failed as error:
        print(f"Kafka {apache.VERSION}: skipped: {error}")
        return SKIPPED
    failed = 0
    for name in names:
        try:
            with (
                tempfile.TemporaryDirectory(prefix="quipu-kafka-") as folder,
                apache.broker(Path(folder)) as kafka,
            ):
                print(f"{name}: {CHECKS[name](kafka, Path(sys.argv[1]), Path(folder))}", flush=True)
        except Failed as error:
            print(f"{name}: failed: {error}", flush=True)
            failed += 1
    print(f"{len(names) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
