// Entry point of the main bundle. It starts the app and exports the modules that pages share. build.mjs
// redirects the pages' imports to this bundle, so each module is loaded once.
export * from "preact";
export * from "preact/hooks";
export { jsx, jsxs } from "preact/jsx-runtime";
export { default } from "uplot";
export * from "./api";
export * from "./request";
export * from "./buckets";
export * from "./format";
export * from "./graph";
export * from "./header";
export * from "./components";
export * from "./table";
export * from "./tile";
export * from "./time";
export * from "./token";
export * from "./unit";
export * from "./url";

import { start } from "./shell";

start();
