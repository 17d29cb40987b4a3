#!/usr/bin/env python3
"""Builds the images of board.yaml from this machine's redis: images.py OUTPUT_DIR."""

import io
import pathlib
import re
import subprocess
import sys
import tarfile

sys.path.append(str(pathlib.Path(__file__).parents[4] / "deploy/demo"))
from image import image, layer, member  # noqa: E402

PROGRAMS = ["/usr/bin/redis-server", "/usr/bin/redis-cli"]

# By the script that each one runs.
IMAGES = {
    "store": "skiff.local/board-store:1",
    "cache": "skiff.local/board-cache:1",
    "web": "skiff.local/board-web:1",
}

STORE = """#!/bin/sh
exec /usr/bin/redis-server --protected-mode no --save '' "$@"
"""

CACHE = """#!/bin/sh
exec /store --replicaof store 6379
"""

WEB = """#!/bin/sh
trap 'exit 0' TERM
httpd -f -p 80 -c /etc/httpd.conf -h /www &
wait $!
"""

# Writes go to the store, and reads to one of its replicas.
PAGE = """
IFS='&'
for pair in $QUERY_STRING; do
    value=$(httpd -d "${pair#*=}")
    case "$pair" in
        cmd=*) cmd=$value ;;
        key=*) key=$value ;;
        value=*) text=$value ;;
    esac
done
printf 'Content-Type: text/plain\\r\\n\\r\\n'
case "$cmd" in
    set) /usr/bin/redis-cli -h store set "$key" "$text" ;;
    *) /usr/bin/redis-cli -h cache get "$key" ;;
esac
"""


def files():
    """The programs, and the libraries that each of them names."""
    wanted = set(PROGRAMS)
    for program in PROGRAMS:
        said = subprocess.run(["ldd", program], capture_output=True, text=True, check=True).stdout
        wanted.update(re.findall(r"(/\S+) \(0x", said))
    return [member(path.lstrip("/"), pathlib.Path(path).read_bytes()) for path in sorted(wanted)]


def main():
    out = pathlib.Path(sys.argv[1])
    out.mkdir(parents=True, exist_ok=True)
    content = io.BytesIO(layer("1"))
    with tarfile.open(fileobj=content, mode="a") as tar:
        scripts = [("store", STORE), ("cache", CACHE), ("web", WEB), ("www/board.sh", PAGE),
                   ("etc/httpd.conf", "*.sh:/bin/sh\n")]
        for info, data in files() + [member(name, text.encode()) for name, text in scripts]:
            tar.addfile(info, data)
    for name, reference in IMAGES.items():
        path = out / f"board-{name}.tar"
        path.write_bytes(image(reference, content.getvalue(), f"/{name}"))
        print(path)


if __name__ == "__main__":
    main()
