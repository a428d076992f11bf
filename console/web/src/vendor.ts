// The libraries in vendor.js. They rarely change, so a change to a page adds less to the repository's history.

export * from "preact";
export * from "preact/hooks";
export { jsx, jsxs } from "preact/jsx-runtime";
export { default } from "uplot";
