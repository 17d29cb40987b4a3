#!/usr/bin/env python3
"""Builds skiff.local/postgres:1 from an installed PostgreSQL: postgres_image.py POSTGRES_PROGRAM OUTPUT_FILE"""

import re
import subprocess
import sys
import tarfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[4] / "deploy/demo"))
import image

START = """#!/bin/sh -e
test -e "$PGDATA/PG_VERSION" || initdb --auth=trust --locale=C --no-sync
exec postgres -c fsync=off
"""


def output(*command):
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


programs = [Path(sys.argv[1]).with_name(name) for name in ("postgres", "initdb", "psql", "pg_isready")]
share, modules = (Path(output(programs[0].with_name("pg_config"), flag)) for flag in ("--sharedir", "--pkglibdir"))
files = {*programs, modules / "plpgsql.so", modules / "dict_snowball.so"}
files |= {Path(library).parent.resolve() / Path(library).name if ".." in library else Path(library)
          for library in re.findall(r"(/\S+) \(0x", output("ldd", *files))}
files |= {file for pattern in ("*", "timezonesets/*", "tsearch_data/*", "extension/plpgsql*") for file in share.glob(pattern) if file.is_file()}
members = [image.member(str(file)[1:], file.read_bytes()) for file in sorted(files)]
members += [image.member("tmp", mode=0o1777, kind=tarfile.DIRTYPE), image.member("start", START.encode()),
            image.member("bin/busybox", Path(image.BUSYBOX).read_bytes()),
            image.member("etc/passwd", b"postgres:x:999:999::/tmp:/bin/sh\n", 0o644)]
links = {"sh": "busybox", "test": "busybox", **{program.name: str(program) for program in programs}}
members += [image.member(f"bin/{name}", kind=tarfile.SYMTYPE, link=target) for name, target in links.items()]
Path(sys.argv[2]).write_bytes(image.image("skiff.local/postgres:1", image.archive(members), "/start"))
