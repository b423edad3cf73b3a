// One line of a log: its time, its task, and its text or JSON fields.
import { Component, Fragment } from "preact";
import { useState } from "preact/hooks";
import { bytes, dateTime } from "../format";
import { links } from "../links";
import type { Row } from "./buffer";
import { type Field, fieldsOf, indented, unescaped } from "./json";
import { decode, hasHit, pieces, printable, type Range, type Text } from "./text";

const FOLDED_LENGTH_MAX = 2000;
const TASK_COLOURS = 5;
const LEVEL_NAMES = ["level", "severity", "lvl", "levelname", "log.level"];
const MESSAGE_NAMES = ["msg", "message", "event"];
const TIME_NAMES = ["time", "ts", "timestamp", "@timestamp"];

interface Props {
  row: Row;
  withTask: boolean;
  raw: boolean;
  /** Its date, where that is not the one of the line before. */
  day: string;
}

export const momentOf = (row: Row) => new Date(Number(row.line.unixNs / 1_000_000n));

export class Line extends Component<Props> {
  override shouldComponentUpdate({ withTask, raw, day }: Props) {
    return withTask !== this.props.withTask || raw !== this.props.raw || day !== this.props.day;
  }

  render({ row, withTask, raw, day }: Props) {
    const { line, taskId, taskName } = row;
    const moment = momentOf(row);
    const colour = [...taskName].reduce((sum, character) => sum + character.charCodeAt(0), 0) % TASK_COLOURS;
    const kinds = [line.standardError && "stderr", line.context && "context", line.beginsGroup && "first"];
    return (
      <>
        {day && <div class="log-day">{day}</div>}
        <div class={["log-line", ...kinds.filter(Boolean)].join(" ")}>
          <time dateTime={moment.toISOString()} title={dateTime(moment.getTime())}>
            {moment.toTimeString().slice(0, 8)}.{moment.toISOString().slice(-4, -1)}
          </time>
          {withTask && (
            <a class={`log-task ansi-${colour + 2}`} href={links.taskLog(taskId)} title={taskName} tabIndex={-1}>
              {taskName}
            </a>
          )}
          <Message text={decode(line.text, line.matches)} size={line.text.length} raw={raw} />
        </div>
      </>
    );
  }
}

function Message({ text, size, raw }: { text: Text; size: number; raw: boolean }) {
  const [open, setOpen] = useState(false);
  const fields = raw ? undefined : fieldsOf(text.plain);
  const { length } = text.plain;
  const isLong = length > FOLDED_LENGTH_MAX;
  // A long line is folded to the part with its first hit.
  const start = isLong && !open ? Math.max((text.hits[0]?.[0] ?? 0) - FOLDED_LENGTH_MAX / 2, 0) : 0;
  const end = open ? length : Math.min(start + FOLDED_LENGTH_MAX, length);
  return (
    <div class="log-text">
      {start > 0 && "…"}
      {fields && (open || !isLong) ? <Fields text={text} fields={fields} /> : <Marked text={text} at={[start, end]} />}
      {end < length && "…"}
      {(fields || isLong) && (
        <button type="button" class="log-more" aria-expanded={open} onClick={() => setOpen(!open)}>
          {isLong ? (open ? "Show less" : `Show all ${bytes(size)}`) : "JSON"}
        </button>
      )}
      {open && fields && <pre>{indented(text.plain)}</pre>}
    </div>
  );
}

function Fields({ text, fields }: { text: Text; fields: Field[] }) {
  const isHit = (field: Field) => hasHit(text, [field.nameAt[0], field.valueAt[1]]);
  const named = (names: string[]) => fields.find((field) => names.includes(field.name) && !hasHit(text, field.nameAt));
  const [level, message, time] = [LEVEL_NAMES, MESSAGE_NAMES, TIME_NAMES].map(named);
  const others = fields.filter((field) => field !== level && field !== message && (field !== time || isHit(field)));
  const value = (field: Field) => <Marked text={text} at={field.valueAt} isString={field.isString} />;
  return (
    <>
      {level && <span class={`log-level ${toneOf(text.plain.slice(...level.valueAt))}`}>{value(level)}</span>}
      {level && " "}
      {message && <span class="log-message">{value(message)}</span>}
      {others.map((field, index) => (
        <Fragment key={field.nameAt[0]}>
          {(index > 0 || message) && " "}
          <span class="muted">
            <Marked text={text} at={field.nameAt} isString />=
          </span>
          {value(field)}
        </Fragment>
      ))}
    </>
  );
}

/** The numbers are those of pino and bunyan. */
function toneOf(level: string): string {
  if (/^(err|fatal|panic|crit|alert|emerg|[56]0$)/i.test(level)) return "bad";
  if (/^(warn|40$)/i.test(level)) return "warn";
  return /^(info|notice|30$)/i.test(level) ? "info" : "idle";
}

function Marked({ text, at, isString }: { text: Text; at: Range; isString?: boolean }) {
  const shown = pieces(text, at).map((piece) => {
    const words = printable(isString ? unescaped(piece.text) : piece.text);
    if (piece.hit) return <mark>{words}</mark>;
    return piece.classes ? <span class={piece.classes}>{words}</span> : words;
  });
  return <>{shown}</>;
}
