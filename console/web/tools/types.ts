// Reads the server's OpenAPI document from standard input and prints src/api/schema.d.ts.

import { text } from "node:stream/consumers";
import openapiTS, { astToString, type OpenAPI3 } from "openapi-typescript";

const document = JSON.parse(await text(process.stdin), (key, value: unknown) =>
  // Every error has the same body, which `ApiError` reads.
  key === "responses" && typeof value === "object" && value !== null
    ? Object.fromEntries(Object.entries(value).filter(([status]) => status.startsWith("2")))
    : value,
) as OpenAPI3;
document.paths = Object.fromEntries(
  Object.entries(document.paths ?? {}).map(([path, item]) => [path.replace(/^\/api\/v1/, ""), item]),
);

const types = astToString(await openapiTS(document, { defaultNonNullable: false }), {
  formatOptions: { removeComments: true },
})
  .replace(/^ *(get|put|post|delete|options|head|patch|trace|header|cookie)\?: never;\n/gm, "")
  .replace(/^( {4})+/gm, (indent) => " ".repeat(indent.length / 2));
process.stdout.write(
  `// Generated from the OpenAPI document by \`scripts/console.sh types\`. Do not edit.\n\n${types}`,
);
