// What the log view shows, as the URL says it.
import { LogStream } from "../gen/api_pb";

export interface LogQuery {
  text: string;
  regex: boolean;
  matchCase: boolean;
  invert: boolean;
  contextLines: number;
  stream: string;
  /** A length of time such as "15m", or a moment. */
  since: string;
  until: string;
}

const PATTERN_LENGTH_MAX = 3000;
const UNITS_MS: Record<string, number> = { m: 60_000, h: 3_600_000, d: 86_400_000 };
const STREAMS: Record<string, LogStream> = { stdout: LogStream.STDOUT, stderr: LogStream.STDERR };

export function queryOf(params: URLSearchParams): LogQuery {
  return {
    text: params.get("q") ?? "",
    regex: params.has("regex"),
    matchCase: params.has("case"),
    invert: params.has("invert"),
    contextLines: Math.max(Number.parseInt(params.get("context") ?? "", 10) || 0, 0),
    stream: params.get("stream") ?? "",
    since: params.get("since") ?? "",
    until: params.get("until") ?? "",
  };
}

/** 0 for none. Throws where it is no time. */
export function unixMs(when: string): number {
  const [, number, unit = ""] = /^(\d+)([mhd])$/.exec(when) ?? [];
  const moment = number ? Date.now() - Number(number) * (UNITS_MS[unit] ?? 0) : when ? Date.parse(when) : 0;
  if (Number.isNaN(moment)) throw new Error(`"${when}" is not a time`);
  return Math.max(moment, 0);
}

/** A pattern for plain text. It also finds what only the view shows that way: `status=503` or `é` in a JSON line. */
function asShown({ text, matchCase }: LogQuery): string {
  const quoted = (plain: string) => plain.replace(/[\\.+*?()|[\]{}^$]/g, "\\$&");
  const ways = (character: string) => {
    if (character === "=") return '(?:=|": ?"?)';
    if (!/["\\/<>&']|[^ -~]/.test(character)) return quoted(character);
    const cases = new Set([character, character.toLowerCase(), character.toUpperCase()]);
    const escapes = [...cases].map((each) =>
      each.replace(/./gs, (unit) => `\\\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`),
    );
    return `(?:\\\\?${quoted(character)}|(?i:${(matchCase ? escapes.slice(0, 1) : escapes).join("|")}))`;
  };
  const pattern = [...text].map(ways).join("");
  return pattern.length > PATTERN_LENGTH_MAX ? quoted(text) : pattern;
}

export function requestOf(targets: string[], query: LogQuery) {
  const search = {
    pattern: query.regex ? query.text : asShown(query),
    invert: query.invert,
    ignoreCase: !query.matchCase,
    contextLines: query.contextLines,
  };
  return {
    targets,
    sinceUnixMs: BigInt(unixMs(query.since)),
    untilUnixMs: BigInt(unixMs(query.until)),
    stream: STREAMS[query.stream],
    search: query.text ? search : undefined,
  };
}
