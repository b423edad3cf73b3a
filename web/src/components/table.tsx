// Tables, and the live, paged list that most views are made of.
import type { ComponentChildren } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { type DetailsCase, type DetailsOf, detailsOf, type Filter, type Rows, useRows } from "../api/live";
import type { Query } from "../api/query";
import { type Measured, type Usage, useUsage } from "../api/usage";
import type { Summary, SummaryQuery_Kind } from "../gen/api_pb";
import { navigate, useParam, withParams } from "../router";
import { Card } from "./card";
import { Empty, Loaded } from "./states";

const PAGE_ROWS = 50;
const TYPING_PAUSE_MS = 200;

export interface Column<Row> {
  title: string;
  cell(row: Row): ComponentChildren;
  /** "extra" is left out on narrow screens; with a "when", rows take two lines there; "tools" has no visible title. */
  kind?: "extra" | "when" | "tools";
  /** It is shown only to who may see the usage of its rows (true), or only to who may not (false). */
  withUsage?: boolean;
}

export function Table<Row>({
  rows,
  columns,
  rowKey,
}: {
  rows: Row[];
  columns: Column<Row>[];
  rowKey: (row: Row) => string;
}) {
  return (
    <div class="table" tabIndex={0}>
      <table>
        <thead>
          <tr>
            {columns.map(({ title, kind }) => (
              <th key={title} scope="col" class={kind}>
                {kind === "tools" ? <span class="visually-hidden">{title}</span> : title}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row) => (
            <tr key={rowKey(row)}>
              {columns.map(({ title, kind, cell }) => (
                <td key={title} class={kind}>
                  {cell(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

export type Row<Case extends DetailsCase> = Summary & { its: DetailsOf<Case> };

export function rowOf<Case extends DetailsCase>(summary: Summary, kind: Case): Row<Case> {
  return { ...summary, its: detailsOf(summary, kind) };
}

/** How one kind of object is listed. */
export interface Listing<Case extends DetailsCase> {
  kind: SummaryQuery_Kind;
  details: Case;
  plural: string;
  columns: Column<Row<Case> & { usage: Usage }>[];
  /** Whose usage the columns show. */
  measured?: Measured;
  /** What to do when there is none. */
  hint?: ComponentChildren;
  /** Filters that the user can choose, by the text of their button. */
  choices: Record<string, Filter>;
}

interface ListProps<Case extends DetailsCase> {
  of: Listing<Case>;
  filter?: Filter;
  title?: string;
  /** Titles of columns to leave out. */
  without?: string[];
}

function ListTable<Case extends DetailsCase>({ of, without, rows }: ListProps<Case> & { rows: Summary[] }) {
  const wanted = of.columns.filter(({ title }) => !without?.includes(title));
  const usage = useUsage(wanted.some(({ withUsage }) => withUsage) ? of.measured : undefined, rows);
  const columns = wanted.filter(({ withUsage }) => withUsage !== !usage);
  const shown = rows.map((row) => ({ ...rowOf(row, of.details), usage: usage?.get(row.id) ?? {} }));
  return <Table rows={shown} columns={columns} rowKey={(row) => row.key} />;
}

function SearchBox({ label, value, onChange }: { label: string; value: string; onChange: (value: string) => void }) {
  const [typed, setTyped] = useState(value);
  const timer = useRef(0);
  useEffect(() => setTyped(value), [value]);
  useEffect(() => () => clearTimeout(timer.current), []);
  const type = (text: string) => {
    setTyped(text);
    clearTimeout(timer.current);
    timer.current = setTimeout(() => onChange(text), TYPING_PAUSE_MS);
  };
  return (
    <input
      type="search"
      aria-label={label}
      placeholder={label}
      maxLength={200}
      value={typed}
      onInput={(event) => type(event.currentTarget.value)}
    />
  );
}

/** Search, filter and page are in the URL, so a view has one of these at a time. */
export function List<Case extends DetailsCase>(props: ListProps<Case>) {
  const { of, filter, title } = props;
  const [search] = useParam("search");
  const [choice] = useParam("filter");
  const [after] = useParam("after");
  const choices = Object.entries(of.choices).map(([text, only]) => ({
    text,
    only,
    name: text.toLowerCase().replaceAll(" ", "-"),
  }));
  const chosen = choices.find(({ name }) => name === choice);
  const page = useRows({ ...filter, ...chosen?.only, kind: of.kind, search, after, limit: PAGE_ROWS });
  const change = (params: Record<string, string>) => navigate(withParams({ ...params, after: "" }), { replace: true });
  const tools = (
    <>
      <SearchBox label={`Filter ${of.plural}`} value={search} onChange={(text) => change({ search: text })} />
      {choices.map(({ text, name }) => (
        <button
          key={name}
          type="button"
          class="button"
          aria-pressed={name === choice}
          onClick={() => change({ filter: name === choice ? "" : name })}
        >
          {text}
        </button>
      ))}
    </>
  );
  return (
    <Card title={title} tools={tools} flush>
      <Loaded query={page}>
        {({ rows, next, total }) => (
          <>
            {rows.length > 0 ? (
              <ListTable {...props} rows={rows} />
            ) : search || chosen || after || next ? (
              <Empty title={`No ${of.plural} match${next ? " on this page" : ""}`} />
            ) : (
              <Empty title={`No ${of.plural}`}>{of.hint}</Empty>
            )}
            {(next || after) && (
              <nav class="pager" aria-label="Pages">
                <span class="muted">
                  {total !== undefined && `${rows.length} of ${total.toLocaleString("en")} ${of.plural}`}
                </span>
                {after && (
                  <a class="button small" href={withParams({ after: "" })}>
                    First page
                  </a>
                )}
                {next && (
                  <a class="button small" href={withParams({ after: next })} onClick={() => scrollTo(0, 0)}>
                    Next page
                  </a>
                )}
              </nav>
            )}
          </>
        )}
      </Loaded>
    </Card>
  );
}

/** The first rows of a list, with a link to all of it. */
export function ShortList<Case extends DetailsCase>(props: Omit<ListProps<Case>, "filter"> & { page: Query<Rows> }) {
  const { of, title, page } = props;
  return (
    <Card title={title} tools={<a href={`/${of.plural}`}>All {of.plural}</a>} flush>
      <Loaded query={page}>
        {({ rows }) =>
          rows.length ? <ListTable {...props} rows={rows} /> : <Empty title={`No ${of.plural}`}>{of.hint}</Empty>
        }
      </Loaded>
    </Card>
  );
}
