// A table with a caption for screen readers. On a phone, columns that are not needed to find one's way are left out.
import type { ComponentChildren } from "preact";
import { server } from "../session";

export interface Column<Row> {
  name: string;
  show: (row: Row) => ComponentChildren;
  number?: boolean;
  /** Left out where there is little room. */
  wide?: boolean;
  /** Left out for a visitor who may change nothing. */
  changes?: boolean;
}

/** A box to tick before each row. */
interface Ticks<Row> {
  ticked: Row[];
  set: (rows: Row[]) => void;
  name: (row: Row) => string;
}

interface Props<Row> {
  caption: string;
  columns: Column<Row>[];
  rows: Row[];
  id: (row: Row) => string;
  empty: ComponentChildren;
  ticks?: Ticks<Row>;
}

const kind = (column: { number?: boolean; wide?: boolean }): string =>
  `${column.number ? "number" : ""}${column.wide ? " wide" : ""}`.trim();

function Tick<Row>({ ticks, rows, label }: { ticks: Ticks<Row>; rows: Row[]; label: string }) {
  const checked = rows.every((row) => ticks.ticked.includes(row));
  const others = ticks.ticked.filter((row) => !rows.includes(row));
  return (
    <td class="tick">
      <input type="checkbox" aria-label={label} checked={checked} onChange={() => ticks.set(checked ? others : [...others, ...rows])} />
    </td>
  );
}

export function Table<Row>({ caption, columns: all, rows, id, empty, ticks }: Props<Row>) {
  if (!rows.length) return <p class="empty">{empty}</p>;

  const columns = all.filter((column) => !(column.changes && server.value.readOnly));
  return (
    <div class="scroll" role="region" aria-label={caption} tabIndex={0}>
      <table>
        <caption class="unseen">{caption}</caption>
        <thead>
          <tr>
            {ticks && <Tick ticks={ticks} rows={rows} label="Select all on this page" />}
            {columns.map((column) => (
              <th key={column.name} scope="col" class={kind(column)}>
                {column.name}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row) => (
            <tr key={id(row)}>
              {ticks && <Tick ticks={ticks} rows={[row]} label={`Select ${ticks.name(row)}`} />}
              {columns.map((column, at) =>
                at === 0 ? (
                  <th key={column.name} scope="row" class={kind(column)}>
                    {column.show(row)}
                  </th>
                ) : (
                  <td key={column.name} class={kind(column)}>
                    {column.show(row)}
                  </td>
                ),
              )}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}
