import { ChevronLeft, ChevronRight } from "lucide-preact";
import type { ComponentChildren } from "preact";
import type { Paged } from "../api/hooks";
import { Button } from "./button";
import { Loaded } from "./states";

export interface Column<Row> {
  header: string;
  cell: (row: Row) => ComponentChildren;
  /** `number` aligns right. `actions` and `select` are narrow, and only screen readers get their header. */
  kind?: "number" | "actions" | "select";
  /** Shown in place of the header, for example a checkbox that selects all rows. */
  headerCell?: ComponentChildren;
  hideOnPhone?: boolean;
}

interface TableProps<Row> {
  label: string;
  /** On a phone, each row becomes a block with its first column as the title. `false` is left out. */
  columns: (Column<Row> | false)[];
  rowKey: (row: Row) => string | number;
  /** Shown if there are no rows; usually `<Empty>`. */
  empty: ComponentChildren;
}

export function Table<Row>({ label, rows, rowKey, empty, ...props }: TableProps<Row> & { rows: readonly Row[] }) {
  if (rows.length === 0) return <>{empty}</>;
  const columns = props.columns.filter((column) => column !== false);
  const title = columns.find((column) => column.kind !== "select");
  const classOf = (column: Column<Row>) =>
    [column.kind, column === title && "title", column.hideOnPhone && "hide-on-phone"].filter(Boolean).join(" ");
  const isUnlabelled = (column: Column<Row>) => column.kind === "actions" || column.kind === "select";
  return (
    <div class="table">
      <table aria-label={label}>
        <thead>
          <tr>
            {columns.map((column) => (
              <th scope="col" class={classOf(column)}>
                {column.headerCell ?? <span class={isUnlabelled(column) ? "sr-only" : ""}>{column.header}</span>}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row) => (
            <tr key={rowKey(row)}>
              {columns.map((column) => (
                <td class={classOf(column)} data-label={column.header}>
                  {column.cell(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

/** The buttons that turn pages. A list with one page has none. */
export function Pager({ list }: { list: Paged<unknown> }) {
  if (!list.previous && !list.next) return null;
  return (
    <div class="pager">
      <span class="muted">Page {list.page}</span>
      <Button small icon={ChevronLeft} label="Previous page" disabled={!list.previous} onClick={list.previous} />
      <Button small icon={ChevronRight} label="Next page" disabled={!list.next} onClick={list.next} />
    </div>
  );
}

/** A table of the result of `usePaged`, with its loading and error states. */
export function PagedTable<Row>({ list, ...table }: TableProps<Row> & { list: Paged<{ items: Row[] }> }) {
  return (
    <>
      <Loaded resource={list}>{(page) => <Table {...table} rows={page.items} />}</Loaded>
      <Pager list={list} />
    </>
  );
}
