// Bundles the page into ../dist or the given directory, as the gzip files that build.rs embeds.

import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { basename } from "node:path";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";

const DIST = process.argv[2] ?? "../dist";

const { outputFiles } = await build({
  entryPoints: ["src/main.tsx", "src/styles/style.css", "src/index.html", "src/icon.svg"],
  entryNames: "[name]",
  chunkNames: "[name]-[hash]",
  loader: { ".html": "copy", ".svg": "copy" },
  bundle: true,
  splitting: true,
  minify: true,
  format: "esm",
  target: "es2022",
  outdir: DIST,
  write: false,
});

/** The licenses of the bundled libraries, which must accompany them. */
const licenses = Object.entries(JSON.parse(readFileSync("package-lock.json", "utf8")).packages)
  .filter(([path, { dev }]) => path && !dev)
  .map(([path]) => `${path.replace("node_modules/", "")}\n\n${readFileSync(`${path}/LICENSE`, "utf8")}`);

const files = new Map(outputFiles.map((file) => [`${basename(file.path)}.gz`, gzipSync(file.contents, { level: 9 })]));
files.set("licenses.txt.gz", gzipSync(licenses.join("\n\n")));

// A file is written only if it differs, because cargo compiles again after any change.
mkdirSync(DIST, { recursive: true });
for (const name of readdirSync(DIST).filter((name) => name.endsWith(".gz"))) {
  if (files.get(name)?.equals(readFileSync(`${DIST}/${name}`))) files.delete(name);
  else rmSync(`${DIST}/${name}`);
}
for (const [name, content] of files) writeFileSync(`${DIST}/${name}`, content);
