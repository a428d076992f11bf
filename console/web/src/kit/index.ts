// Everything that a page needs. console/web/README.md shows how it fits together.

export * from "../api/client";
export * from "../api/hooks";
export { useSession } from "../api/session";
export * from "./button";
export * from "./chart";
export { confirm, FormDialog, Modal, openDialog } from "./dialog";
export * from "./form";
export * from "./format";
export * from "./layout";
export { href, navigate, useParams, useQuery, withQuery } from "./router";
export * from "./states";
export * from "./store";
export * from "./table";
export * from "./text";
export { toast, toastError } from "./toast";
