# shellcheck shell=bash
# Shared by the scripts that make release artifacts.

package_dir=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
repository=${package_dir%/deploy/package}
version=${SKIFF_VERSION:-$(sed -n 's/^version = "\(.*\)"/\1/p' "$repository/Cargo.toml")}
# Files get the last commit's time, so that the same binary gives the same artifacts.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$repository" log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH version
umask 022

fail() { printf '%s: %s\n' "${0##*/}" "$*" >&2; exit 1; }

require() { # PROGRAM PACKAGE
    command -v "$1" >/dev/null || fail "$1 is missing; run: sudo apt-get install $2"
}

# Prints Debian's name for the architecture of a Linux binary.
architecture_of() { # BINARY
    [ -f "$1" ] || fail "$1 does not exist; build it with ./dev dist"
    require readelf binutils
    case $(LC_ALL=C readelf --file-header "$1" 2>/dev/null) in
        *X86-64*) echo amd64 ;;
        *AArch64*) echo arm64 ;;
        *) fail "$1 is not a Linux binary for amd64 or arm64" ;;
    esac
}

# Prints the oldest glibc that has all the symbols that a binary needs.
glibc_of() { # BINARY
    LC_ALL=C readelf --wide --version-info "$1" | sed -n 's/.*Name: GLIBC_\([0-9.]*\) .*/\1/p' | sort -V | tail -n 1
}

# Writes a directory's entries to standard output as a tar archive owned by root.
archive() { # DIRECTORY ENTRY...
    tar --create --directory "$1" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" "${@:2}"
}
