#!/usr/bin/env bash
# Prints more kubectls than the one on the PATH, a line each: Debian's, unpacked once into .dev, and a few versions
# of those that lie beside the installed one, as Google's SDK has them.
set -euo pipefail
cd "$(dirname "$0")/.."

debian=$PWD/.dev/kubectl-debian
if [ ! -x "$debian/usr/bin/kubectl" ]; then
    mkdir -p "$debian"
    cd "$debian"
    { apt-get download -qq kubernetes-client || { apt-get update -qq && apt-get download -qq kubernetes-client; }; } >&2
    dpkg-deb -x kubernetes-client_*.deb .
fi
echo "$debian/usr/bin/kubectl"
for program in "$(readlink -f "$(command -v kubectl)")".1.{27,30,36}; do
    [ ! -x "$program" ] || echo "$program"
done
