// Fills a LogBuffer: first the newest page, then what the tasks write.
import { Code, ConnectError } from "@connectrpc/connect";
import { useEffect, useMemo, useState } from "preact/hooks";
import { control, inTenant } from "../api/client";
import { useVisible } from "../store";
import { LINES_MAX, LogBuffer, PAGE_LINES } from "./buffer";
import { type LogQuery, requestOf } from "./query";

const RENDER_MS = 120;
const RETRY_MS = 2000;
const OVERLAP_MS = 5000n; // the hosts' answers ended at different moments
const TRANSIENT = [Code.Unavailable, Code.Unknown, Code.Internal, Code.Aborted, Code.Canceled, Code.ResourceExhausted];
const EVERY_LINE = { pattern: "^" };

export interface Log {
  buffer: LogBuffer;
  loaded: boolean;
  /** The stream broke and is being opened again. */
  interrupted: boolean;
  error?: unknown;
}

export function useLog(tenant: string, targets: string[], query: LogQuery, follow: boolean): [Log, () => void] {
  const [attempt, setAttempt] = useState(0);
  const id = JSON.stringify([tenant, targets, query, attempt]);
  const log = useMemo<Log>(() => ({ buffer: new LogBuffer(), loaded: false, interrupted: false }), [id]);
  const changed = useRender();
  const following = useVisible() && follow && log.loaded && !log.error;

  const run = (work: (source: Source) => Promise<void>) => {
    const stop = new AbortController();
    work({ log, tenant, targets, query, signal: stop.signal, changed })
      .catch((error) => {
        if (!stop.signal.aborted) log.error = error;
      })
      .finally(() => {
        stop.abort();
        changed();
      });
    return () => stop.abort();
  };
  useEffect(() => run(loadPage), [log]);
  useEffect(() => (following ? run(keepFollowing) : undefined), [log, following]);
  return [log, () => setAttempt(attempt + 1)];
}

interface Source {
  log: Log;
  tenant: string;
  targets: string[];
  query: LogQuery;
  signal: AbortSignal;
  changed(): void;
}

/** Newest first, so that the page costs the same however many tasks there are. */
async function loadPage(source: Source): Promise<void> {
  const { log, tenant, signal, changed } = source;
  const request = { ...requestOf(source.targets, source.query), tailLines: BigInt(PAGE_LINES) };
  const search = { ...(request.search ?? EVERY_LINE), newestFirst: true };
  const stop = new AbortController();
  let readPlainly = false; // older builds cannot search, but they can list
  for await (const chunk of control.logs(
    { ...request, search },
    inTenant(tenant, AbortSignal.any([signal, stop.signal])),
  )) {
    readPlainly = !request.search && (!chunk.searched || chunk.incomplete);
    if (readPlainly) break;
    if (!chunk.searched) throw new ConnectError("upgrade the voters to search logs", Code.Unimplemented);
    log.buffer.prepend(chunk);
    changed();
    if (log.buffer.isPageFull) break;
  }
  stop.abort();
  if (readPlainly) {
    log.buffer = new LogBuffer();
    for await (const chunk of control.logs(request, inTenant(tenant, signal))) log.buffer.append(chunk, PAGE_LINES);
  }
  log.buffer.hasEarlier ||= log.buffer.isPageFull;
  log.loaded = true;
}

async function keepFollowing({ log, tenant, targets, query, signal, changed }: Source): Promise<void> {
  while (!signal.aborted) {
    const request = { ...requestOf(targets, query), follow: true, tailLines: BigInt(LINES_MAX) };
    const readMs = log.buffer.newestNs / 1_000_000n - OVERLAP_MS;
    if (readMs > request.sinceUnixMs) request.sinceUnixMs = readMs;
    log.buffer.resume();
    const mended = setTimeout(() => {
      log.interrupted = false;
      changed();
    }, RETRY_MS);
    try {
      for await (const chunk of control.logs(request, inTenant(tenant, signal))) {
        if (request.search && !chunk.searched)
          throw new ConnectError("upgrade the voters to search logs", Code.Unimplemented);
        log.buffer.append(chunk, LINES_MAX);
        changed();
      }
      return;
    } catch (error) {
      if (signal.aborted || !TRANSIENT.includes(ConnectError.from(error).code)) throw error;
      clearTimeout(mended);
      log.interrupted = true;
      changed();
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}

/** Renders the component soon, however often it is called. */
function useRender(): () => void {
  const [, setCount] = useState(0);
  return useMemo(() => {
    let timer = 0;
    return () => {
      if (timer) return;
      timer = setTimeout(() => {
        timer = 0;
        setCount((count) => count + 1);
      }, RENDER_MS);
    };
  }, []);
}
