// What a view shows while it has no data: loading, empty, failed.
import { Code, ConnectError } from "@connectrpc/connect";
import type { ComponentChildren } from "preact";
import { errorText } from "../api/client";
import type { Query } from "../api/query";
import { capital } from "../format";

export function Loading() {
  return (
    <div class="loading" role="status" aria-label="Loading">
      <span />
      <span />
      <span />
    </div>
  );
}

export function Empty({ title, children }: { title: string; children?: ComponentChildren }) {
  return (
    <div class="empty">
      <strong>{title}</strong>
      {children && <p>{children}</p>}
    </div>
  );
}

const TITLES: Partial<Record<Code, string>> = {
  [Code.NotFound]: "Not found",
  [Code.PermissionDenied]: "You do not have access to this",
  [Code.Unimplemented]: "The cluster's version of Fairway does not have this",
};

export function Failed({ error, retry }: { error: unknown; retry?: () => void }) {
  const title = TITLES[ConnectError.from(error).code];
  return (
    <div class="empty" role="alert">
      <strong>{title ?? "This could not be loaded"}</strong>
      <p>{capital(errorText(error))}</p>
      {retry && !title && (
        <button type="button" class="button" onClick={retry}>
          Try again
        </button>
      )}
    </div>
  );
}

/** Renders the data of a query, or its state. */
export function Loaded<T>({ query, children }: { query: Query<T>; children: (data: T) => ComponentChildren }) {
  if (query.data === undefined) return query.error ? <Failed error={query.error} retry={query.reload} /> : <Loading />;
  return (
    <>
      {query.error && <p class="notice warn stale">This may be out of date. {capital(errorText(query.error))}</p>}
      {children(query.data)}
    </>
  );
}
