#!/usr/bin/env bash
# Builds the console's page into tools/console/dist, from where the next cargo build embeds it. Needs Node.js 18 and npm.
set -euo pipefail
cd "$(dirname "$0")/web"

if ! cmp -s package-lock.json node_modules/.installed; then
    echo "installing: the console's npm packages"
    npm ci --ignore-scripts --no-audit --no-fund --loglevel=error
    cp package-lock.json node_modules/.installed
fi
node scripts/build.mjs
