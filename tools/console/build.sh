#!/usr/bin/env bash
# Builds the console's page into tools/console/dist, from where the next cargo build embeds it. Needs Node.js and npm.
set -euo pipefail
cd "$(dirname "$0")/web"

minimum=$(sed -n 's/^ *"node": ">=\([0-9]*\)"$/\1/p' package.json)
found=$(node --version 2>/dev/null) || found=none
if ! [[ $found =~ ^v([0-9]+) ]] || [ "${BASH_REMATCH[1]}" -lt "$minimum" ]; then
    echo "build.sh: the console's page needs Node.js $minimum or later on the PATH (found: $found). See https://nodejs.org" >&2
    exit 1
fi

if ! cmp -s package-lock.json node_modules/.installed; then
    echo "installing: the console's npm packages"
    npm ci --ignore-scripts --no-audit --no-fund --loglevel=error
    cp package-lock.json node_modules/.installed
fi
node scripts/build.mjs
