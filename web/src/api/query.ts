// Reading from the API in a component.
import { Code, ConnectError } from "@connectrpc/connect";
import { useEffect, useRef, useState } from "preact/hooks";
import { Store, useVisible } from "../store";

const PAUSE_MS_MIN = 500;
const PAUSE_PER_CALL_TIME = 4; // a slow call is repeated less often, so that open pages cannot keep a voter busy
const RETRY_MS = 3000;
const TRANSIENT = [
  Code.Unavailable,
  Code.Unknown,
  Code.Internal,
  Code.Aborted,
  Code.DeadlineExceeded,
  Code.ResourceExhausted,
];

/** The kinds of object that changed last; "all" after an action or a lost connection. */
export const changes = new Store<{ kinds: string[] | "all" }>({ kinds: [] });

/** Whether the same call may work a moment later. */
export function isTransient(error: ConnectError): boolean {
  return TRANSIENT.includes(error.code);
}

export function keyOf(values: unknown): string {
  return JSON.stringify(values, (_, value) => (typeof value === "bigint" ? String(value) : value));
}

export interface Query<T> {
  /** Absent while it loads. It stays when a later call fails for a passing reason. */
  data?: T;
  error?: ConnectError;
  reload(): void;
}

export interface Refresh {
  /** Load again when an object of one of these kinds changes. */
  kinds?: string[];
  everyMs?: number;
  /** Load again when this changes, and show the old data meanwhile. */
  version?: unknown;
}

/** Calls `load` whenever `key` changes, and as `refresh` says. One call runs at a time, and none in a hidden tab. */
export function useQuery<T>(
  load: (signal: AbortSignal) => Promise<T>,
  key: unknown[],
  refresh: Refresh = {},
): Query<T> {
  const id = keyOf(key);
  const [state, setState] = useState<{ id: string; data?: T; error?: ConnectError }>({ id });
  const latest = useRef({ load, refresh, again: () => {} });
  Object.assign(latest.current, { load, refresh });
  const visible = useVisible();

  useEffect(() => {
    if (!visible) return;
    const stop = new AbortController();
    let timer = 0;
    let running = false;
    let wanted = false;
    let notBefore = 0;
    const runAt = (moment: number) => {
      clearTimeout(timer);
      timer = setTimeout(run, moment - performance.now());
    };
    const again = () => {
      wanted = true;
      if (!running) runAt(notBefore);
    };
    async function run() {
      const started = performance.now();
      let { everyMs } = latest.current.refresh;
      running = true;
      wanted = false;
      try {
        const data = await latest.current.load(stop.signal);
        if (!stop.signal.aborted) setState({ id, data });
      } catch (reason) {
        const error = ConnectError.from(reason);
        const transient = isTransient(error);
        if (transient) everyMs = RETRY_MS;
        if (!stop.signal.aborted)
          setState((old) => ({ id, error, data: transient && old.id === id ? old.data : undefined }));
      }
      if (stop.signal.aborted) return;
      running = false;
      const now = performance.now();
      notBefore = now + Math.max(PAUSE_MS_MIN, (now - started) * PAUSE_PER_CALL_TIME);
      if (wanted) runAt(notBefore);
      else if (everyMs) runAt(Math.max(notBefore, now + everyMs));
    }
    latest.current.again = again;
    const unsubscribe = changes.subscribe(() => {
      const changed = changes.value.kinds;
      const watched = latest.current.refresh.kinds;
      if (watched && (changed === "all" || changed.some((kind) => watched.includes(kind)))) again();
    });
    run();
    return () => {
      stop.abort();
      clearTimeout(timer);
      unsubscribe();
    };
  }, [id, visible]);

  const shownVersion = useRef(refresh.version);
  useEffect(() => {
    if (shownVersion.current !== refresh.version) latest.current.again();
    shownVersion.current = refresh.version;
  }, [refresh.version]);

  return { ...(state.id === id ? state : {}), reload: () => latest.current.again() };
}
