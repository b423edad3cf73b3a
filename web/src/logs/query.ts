// What the log view shows, as the URL says it.
import { LogStream } from "../gen/api_pb";

export interface LogQuery {
  text: string;
  regex: boolean;
  matchCase: boolean;
  contextLines: number;
  stream: string;
  /** A length of time such as "15m", or a moment. */
  since: string;
  until: string;
}

const UNITS_MS: Record<string, number> = { m: 60_000, h: 3_600_000, d: 86_400_000 };
const STREAMS: Record<string, LogStream> = { stdout: LogStream.STDOUT, stderr: LogStream.STDERR };

export function queryOf(params: URLSearchParams): LogQuery {
  return {
    text: params.get("q") ?? "",
    regex: params.has("regex"),
    matchCase: params.has("case"),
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

export function requestOf(targets: string[], query: LogQuery) {
  const search = {
    pattern: query.text,
    fixedString: !query.regex,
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
