// Builds dist/ from src/. main.js contains the app shell, the libraries and all shared modules. Each page
// and the editor get their own bundle. File names are fixed, and the build is reproducible.
import { createHash } from "node:crypto";
import { copyFileSync, mkdirSync, readFileSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { dirname, join, relative } from "node:path";
import { fileURLToPath } from "node:url";
import * as esbuild from "esbuild";

const root = dirname(fileURLToPath(import.meta.url));
process.chdir(root);

// The "shared" plugin redirects imports of libraries and shared modules to main.js, so each is loaded only once.
const libraries = ["preact", "preact/hooks", "preact/jsx-runtime", "uplot"];
// Several pages draw line graphs, but the start page does not, so that module has its own bundle.
const plot = "src/pages/parts/query/plot";
const shared = {
  name: "shared",
  setup(build) {
    build.onResolve({ filter: /.*/ }, args => {
      if (args.kind === "entry-point" || relative(root, args.importer).startsWith("node_modules")) return undefined;
      if (join(args.resolveDir, args.path) === join(root, plot)) return { path: "./plot.js", external: true };
      const isShared =
        args.path.startsWith(".") && relative("src/pages", join(args.resolveDir, args.path)).startsWith("..");
      return isShared || libraries.includes(args.path) ? { path: "./main.js", external: true } : undefined;
    });
  },
};

// The "unused" plugin stubs out the HTTP client and cache of the PromQL editor mode. The Query page
// supplies its own client.
const unused = {
  name: "unused",
  setup(build) {
    build.onResolve({ filter: /\/client(\/prometheus)?$/ }, args => ({ path: args.path, namespace: "unused" }));
    build.onLoad({ filter: /.*/, namespace: "unused" }, () => ({
      contents: "export const CachedPrometheusClient = null, HTTPPrometheusClient = null;",
    }));
  },
};

const common = {
  bundle: true,
  format: "esm",
  target: "es2022",
  minify: true,
  legalComments: "none",
  charset: "utf8",
  logLevel: "info",
  jsx: "automatic",
  jsxImportSource: "preact",
  outdir: "dist",
  metafile: true,
};
const pages = readdirSync("src/pages")
  .filter(f => f.endsWith(".tsx"))
  .sort()
  .map(f => "src/pages/" + f);
const builds = [
  { ...common, entryPoints: ["src/main.ts", "src/style.css"] },
  { ...common, entryPoints: [...pages, plot + ".tsx"], entryNames: "[name]", plugins: [shared] },
  { ...common, entryPoints: ["src/editor.ts"], plugins: [unused] },
];

// sources returns all files below dir in a fixed order.
function sources(dir = "src") {
  return readdirSync(dir, { withFileTypes: true })
    .sort((a, b) => (a.name < b.name ? -1 : 1))
    .flatMap(e => (e.isDirectory() ? sources(join(dir, e.name)) : [join(dir, e.name)]));
}

// hash returns a checksum of the build inputs. A Go test compares it with the sources to detect a stale dist/.
function hash() {
  const sum = createHash("sha256");
  for (const file of ["package.json", "package-lock.json", "build.mjs", "tsconfig.json", ...sources()]) {
    sum
      .update(file + "\n")
      .update(readFileSync(file))
      .update("\n");
  }
  return sum.digest("hex") + "\n";
}

// licenses concatenates the license texts of all packages that are bundled in dist/.
function licenses(results) {
  const names = new Set();
  for (const r of results) {
    for (const input of Object.keys(r.metafile.inputs)) {
      const found = /node_modules\/((?:@[^/]+\/)?[^/]+)\//.exec(input);
      if (found) names.add(found[1]);
    }
  }
  return [...names]
    .sort()
    .map(name => {
      const dir = join("node_modules", name);
      const manifest = JSON.parse(readFileSync(join(dir, "package.json"), "utf8"));
      const file = readdirSync(dir).find(f => /^licen[cs]e/i.test(f));
      const text = file ? readFileSync(join(dir, file), "utf8").trim() : "";
      return `${name} ${manifest.version} (${manifest.license})\n\n${text}\n`;
    })
    .join("\n----\n\n");
}

if (process.argv.includes("--watch")) {
  for (const b of builds) await (await esbuild.context({ ...b, sourcemap: "inline" })).watch();
} else {
  rmSync("dist", { recursive: true, force: true });
  mkdirSync("dist");
  const results = [];
  for (const b of builds) results.push(await esbuild.build(b));
  for (const file of ["index.html", "favicon.svg"]) copyFileSync(join("src", file), join("dist", file));
  writeFileSync("dist/licences.txt", licenses(results));
  writeFileSync("dist/sources.sha256", hash());
}
