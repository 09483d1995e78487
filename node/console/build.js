// Bundles the console into dist, each file also compressed. node/http/build.rs embeds them.

import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";

const { outputFiles } = await build({
  entryPoints: ["src/main.tsx", "src/style.css", "src/index.html", "src/icon.svg"],
  loader: { ".html": "copy", ".svg": "copy" },
  bundle: true,
  minify: true,
  target: "es2025",
  outdir: "dist",
  write: false,
});
const licences = ["preact", "uplot"].map(
  (name) => `${name}\n\n${readFileSync(`node_modules/${name}/LICENSE`, "utf8")}`,
);
outputFiles.push({ path: "dist/licences.txt", contents: Buffer.from(licences.join("\n")) });

for (const { path, contents } of outputFiles) {
  // A file with a new time makes cargo compile the node again.
  if (existsSync(path) && readFileSync(path).equals(contents)) continue;
  writeFileSync(`${path}.gz`, gzipSync(contents, { level: 9 }));
  writeFileSync(path, contents);
}
