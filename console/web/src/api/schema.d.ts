// Generated from the OpenAPI document by `scripts/console.sh types`. Do not edit.

export type paths = Record<string, never>;
export interface components {
  schemas: Record<string, never>;
}
