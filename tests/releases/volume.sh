#!/usr/bin/env bash
# The files of the volume in a recorded backup: volume.sh fill|describe DIRECTORY
set -euo pipefail
export LC_ALL=C TZ=UTC

# One of each kind of entry that an archive can have.
fill() {
    mkdir -p data/empty
    seq 20000 >data/rows
    ln data/rows hard-link
    ln -s data/rows link
    echo end | dd of=sparse bs=1M seek=8 status=none
    echo latin-1 >"$(printf 'caf\351')"
    mkfifo pipe
    mknod null c 1 3
    python3 -c 'import os; os.setxattr("data/rows", "user.note", b"kept")'
    chown -R 999:998 data
    chmod 2750 data
    find . -exec touch --no-dereference --date '2020-02-02 02:02:02.123456789' {} +
}

describe() {
    find . -printf '%p %y %m %U:%G %T+ %l\n' | sort | cat -v
    find . -type f -exec sha256sum {} + | sort -k2 | cat -v
    stat -c '%n has %h names' data/rows
    stat -c '%n is device %t:%T' null
    python3 -c 'import os; print(os.getxattr("data/rows", "user.note"), "sparse:", os.stat("sparse").st_blocks < 2048)'
}

case ${1:-} in fill | describe) ;; *) echo "usage: volume.sh fill|describe DIRECTORY" >&2; exit 2 ;; esac
[ "$1" = describe ] || mkdir "$2"
cd "$2"
"$1"
