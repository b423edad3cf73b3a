// The logs of an app, a service or a task: the newest lines, search, and what is written from now on.
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { Card } from "../components/card";
import { Empty, Failed, Loading } from "../components/states";
import { count } from "../format";
import { useUrl, withParams } from "../router";
import type { Row } from "./buffer";
import { Line, momentOf } from "./line";
import { type Log, useLog } from "./load";
import { type LogQuery, queryOf } from "./query";
import { change, Toolbar } from "./toolbar";
import "./logs.css";

const END_PX = 24; // this near to the end counts as there
const DAYS = new Intl.DateTimeFormat(undefined, { dateStyle: "full" });

export function LogView({ targets, tenant }: { targets: string[]; tenant: string }) {
  const params = useUrl().searchParams;
  const query = queryOf(params);
  const raw = params.has("raw");
  const nowrap = params.has("nowrap");
  const live = !params.has("paused") && !query.until;
  // While the user reads further up, nothing is added, so nothing moves or is dropped.
  const [atEnd, setAtEnd] = useState(true);
  const [log, reload] = useLog(tenant, targets, query, live && atEnd);
  const { rows, notes, hasEarlier } = log.buffer;
  const list = useRef<HTMLDivElement>(null);

  useLayoutEffect(() => setAtEnd(true), [log]);
  useLayoutEffect(() => {
    if (atEnd) list.current?.scrollTo({ top: list.current.scrollHeight });
  }, [atEnd, rows[0], rows.at(-1), raw, nowrap, hasEarlier]);
  const scrolled = ({ scrollHeight, scrollTop, clientHeight }: HTMLElement) =>
    setAtEnd(scrollHeight - scrollTop - clientHeight < END_PX);

  const tools = (
    <>
      <span class="muted" role="status">
        {status(log, query)}
      </span>
      <button
        type="button"
        class="button small"
        aria-pressed={!nowrap}
        onClick={() => change({ nowrap: nowrap ? "" : "1" })}
      >
        Wrap
      </button>
      <button type="button" class="button small" aria-pressed={raw} onClick={() => change({ raw: raw ? "" : "1" })}>
        Raw
      </button>
      <button
        type="button"
        class="button small"
        aria-pressed={live}
        onClick={() => change({ paused: live ? "1" : "", until: "" })}
      >
        Follow
      </button>
    </>
  );
  const withTask = rows.some((row) => !targets.includes(row.taskId));
  const taskWidth = `${Math.min(Math.max(0, ...rows.map((row) => row.taskName.length)), 24)}ch`;
  return (
    <Card title="Logs" tools={tools} flush>
      <Toolbar query={query} />
      {[...notes].map((note) => (
        <p key={note} class="notice warn log-note">
          {note}
        </p>
      ))}
      {log.error ? (
        <Failed error={log.error} retry={reload} />
      ) : (
        !rows.length && (log.loaded ? <Nothing query={query} live={live} /> : <Loading />)
      )}
      <div class="log-frame" hidden={!rows.length}>
        <div
          ref={list}
          class={nowrap ? "log nowrap" : "log"}
          role="log"
          aria-label="Log lines"
          aria-live="off"
          tabIndex={0}
          style={{ "--task-width": taskWidth }}
          onScroll={(event) => scrolled(event.currentTarget)}
        >
          {hasEarlier && rows[0] && (
            <a class="button small log-earlier" href={earlier(rows[0], query)}>
              Show earlier {query.text ? "hits" : "lines"}
            </a>
          )}
          {rows.map((row, index) => (
            <Line key={row.key} row={row} withTask={withTask} raw={raw} day={newDay(row, rows[index - 1])} />
          ))}
        </div>
        {!atEnd && (
          <button type="button" class="button small primary log-to-end" onClick={() => setAtEnd(true)}>
            {live ? "Go to the end and follow" : "Go to the end"}
          </button>
        )}
      </div>
    </Card>
  );
}

function Nothing({ query, live }: { query: LogQuery; live: boolean }) {
  const hint =
    query.since || query.until ? "Try a longer time range." : live && "New lines appear here as they are written.";
  return <Empty title={query.text ? "No line matches" : "No lines"}>{hint}</Empty>;
}

function status({ buffer, loaded, interrupted, error }: Log, query: LogQuery): string {
  if (error) return "";
  if (interrupted) return "Reconnecting…";
  if (!loaded) return query.text ? "Searching…" : "Loading…";
  if (!query.text) return "";
  const hits = count(buffer.rows.filter((row) => !row.line.context).length, "hit");
  return buffer.hasEarlier ? `Newest ${hits}` : hits;
}

/** The page that ends with this line; before it, where a whole page has one time. */
function earlier(oldest: Row, query: LogQuery): string {
  const moment = momentOf(oldest).getTime();
  return withParams({ until: new Date(moment - Number(moment === Date.parse(query.until))).toISOString() });
}

function newDay(row: Row, before?: Row): string {
  const moment = momentOf(row);
  return before && momentOf(before).toDateString() === moment.toDateString() ? "" : DAYS.format(moment);
}
