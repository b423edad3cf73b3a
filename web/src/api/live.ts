// The page's one stream. Components say which lists they show; the stream is opened again whenever that changes.
import type { MessageInitShape } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { useLayoutEffect, useState } from "preact/hooks";
import {
  type Overview,
  type PageChange,
  type Summary,
  SummaryQuery_Kind,
  type SummaryQuerySchema,
} from "../gen/api_pb";
import { Store, visible } from "../store";
import { ALL_TENANTS, control, inTenant } from "./client";
import { changes, isTransient, keyOf, type Query } from "./query";

const SILENCE_MS_MAX = 35_000; // the daemon sends something every 15 s
const RETRY_MS_MIN = 250;
const RETRY_MS_MAX = 5000;
const NEWEST_EVENTS = { kind: SummaryQuery_Kind.EVENT, limit: 10 };

export type Filter = Exclude<MessageInitShape<typeof SummaryQuerySchema>, { $typeName: string }>;

export interface Rows {
  rows: Summary[];
  next: string;
  total?: number;
}

interface Listener<T> {
  show(data: T): void;
  fail(error: ConnectError, transient: boolean): void;
}

export type Connection =
  { state: "connecting" | "live" | "refused" } | { state: "lost"; sinceMs: number; error: ConnectError };
export const connection = new Store<Connection>({ state: "connecting" });

/** The tenant that the current view is about. */
export const scope = new Store(ALL_TENANTS);

const lists = new Map<Listener<Rows>, Filter>();
const overviews = new Set<Listener<Overview>>();
let stream: AbortController | undefined;
let timer = 0;
let retryMs = RETRY_MS_MIN;

function apply(rows: Map<string, Summary>, change: PageChange): Rows {
  if (change.reset) rows.clear();
  for (const key of change.removed) rows.delete(key);
  for (const row of change.rows) rows.set(row.key, row);
  return { rows: [...rows.values()].sort((a, b) => (a.key < b.key ? -1 : 1)), next: change.next, total: change.total };
}

async function follow(stop: AbortController): Promise<void> {
  const watched = [...lists].map(([listener, filter]) => ({ listener, filter, rows: new Map<string, Summary>() }));
  const request = { queries: [...watched.map(({ filter }) => filter), NEWEST_EVENTS], overview: overviews.size > 0 };
  const awaitReply = () => {
    clearTimeout(timer);
    timer = setTimeout(
      () => stop.abort(new ConnectError("the cluster has stopped answering", Code.Unavailable)),
      SILENCE_MS_MAX,
    );
  };
  awaitReply();
  for await (const { pages, overview } of control.watch(request, inTenant(scope.value, stop.signal))) {
    if (stream !== stop) return;
    awaitReply();
    retryMs = RETRY_MS_MIN;
    if (connection.value.state === "lost") changes.set({ kinds: "all" });
    if (connection.value.state !== "live") connection.set({ state: "live" });
    if (overview) for (const listener of overviews) listener.show(overview);
    for (const change of pages) {
      const list = watched[change.query];
      if (list) list.listener.show(apply(list.rows, change));
      else if (!change.reset)
        changes.set({
          kinds: change.rows.flatMap(({ details }) => (details.case === "event" ? [details.value.kind] : [])),
        });
    }
  }
  throw new ConnectError("the cluster has closed the connection", Code.Unavailable);
}

function open(): void {
  const stop = new AbortController();
  stream = stop;
  follow(stop).catch((reason) => {
    if (stream !== stop) return;
    const error = ConnectError.from(stop.signal.reason ?? reason);
    const transient = isTransient(error);
    const before = connection.value;
    connection.set(
      transient
        ? { state: "lost", error, sinceMs: before.state === "lost" ? before.sinceMs : Date.now() }
        : { state: "refused" },
    );
    for (const listener of [...lists.keys(), ...overviews]) listener.fail(error, transient);
    clearTimeout(timer);
    if (!transient) return;
    timer = setTimeout(open, retryMs * (0.5 + Math.random() / 2));
    retryMs = Math.min(retryMs * 2, RETRY_MS_MAX);
  });
}

/** Opens the stream anew, once all components of a view have said what they need. */
export function reconnect(): void {
  stream?.abort();
  stream = undefined;
  clearTimeout(timer);
  if (visible.value) timer = setTimeout(open);
}

visible.subscribe(reconnect);
scope.subscribe(reconnect);
addEventListener("online", reconnect);

/** Old data stay until new ones come, also while the connection is lost: the page has one banner for that. */
function useLive<T>(
  add: (listener: Listener<T>) => void,
  remove: (listener: Listener<T>) => void,
  key: string,
): Query<T> {
  const [state, setState] = useState<{ key?: string; data?: T; error?: ConnectError }>({});
  useLayoutEffect(() => {
    const listener: Listener<T> = {
      show: (data) => setState({ key, data }),
      fail: (error, transient) => setState((old) => (transient && old.data && old.key === key ? old : { error })),
    };
    add(listener);
    reconnect();
    return () => {
      remove(listener);
      reconnect();
    };
  }, [key]);
  return { data: state.data, error: state.error, reload: reconnect };
}

/** One page of a list, live. A view may have seven. */
export function useRows(filter: Filter): Query<Rows> {
  return useLive<Rows>(
    (listener) => lists.set(listener, filter),
    (listener) => lists.delete(listener),
    keyOf(filter),
  );
}

/** The first row that matches, live; a "not found" error while there is none. */
export function useRow(filter: Filter, what: string): Query<Summary> {
  const { data, error, reload } = useRows({ ...filter, limit: 1 });
  const missing =
    data && !data.rows.length
      ? new ConnectError(`there is no ${what}. It may have been removed.`, Code.NotFound)
      : undefined;
  return { data: data?.rows[0], error: error ?? missing, reload };
}

export function useOverview(): Query<Overview> {
  return useLive<Overview>(
    (listener) => overviews.add(listener),
    (listener) => overviews.delete(listener),
    "",
  );
}

type Details = Exclude<Summary["details"], { case: undefined }>;
export type DetailsCase = Details["case"];
export type DetailsOf<Case extends DetailsCase> = Extract<Details, { case: Case }>["value"];

/** The part of a row that is particular to its kind. */
export function detailsOf<Case extends DetailsCase>(row: Summary, kind: Case): DetailsOf<Case> {
  if (row.details.case !== kind) throw new Error(`the row ${row.key} is no ${kind}`);
  return row.details.value as DetailsOf<Case>;
}
