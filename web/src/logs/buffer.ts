// The lines that the view holds: bounded, oldest first, each once.
import type { LogChunk, LogLine } from "../gen/api_pb";

export const PAGE_LINES = 500;
export const LINES_MAX = 2000;
const BYTES_MAX = 8 << 20;
const NOTES_MAX = 20;

let keys = 0; // of rows, across buffers

export interface Row {
  key: number;
  taskId: string;
  taskName: string;
  line: LogLine;
}

/** The newest time in one stream of a task, and how many lines have it. */
interface Place {
  unixNs: bigint;
  lines: number;
}

export class LogBuffer {
  rows: Row[] = [];
  /** What the cluster says of logs that it cannot show. */
  notes = new Set<string>();
  hasEarlier = false;
  newestNs = 0n;
  private bytes = 0;
  private places = new Map<string, Place>();
  private seen = new Map<string, Place>();

  get isPageFull(): boolean {
    return this.rows.length >= PAGE_LINES || this.bytes >= BYTES_MAX;
  }

  /** Of a search that answers newest first. */
  prepend(chunk: LogChunk): void {
    const groups: Row[][] = [];
    const grouped = chunk.lines[0]?.beginsGroup;
    for (const line of chunk.lines) {
      if (this.isNote(chunk, line)) continue;
      if (!grouped || line.beginsGroup) groups.push([]);
      groups.at(-1)?.push(this.row(chunk, line));
      // Lines of one time are written at once, so none of them is still to come.
      if (line.unixNs > (this.places.get(streamOf(chunk, line))?.unixNs ?? 0n))
        this.places.set(streamOf(chunk, line), { unixNs: line.unixNs, lines: Infinity });
    }
    this.rows = [...groups.reverse().flat(), ...this.rows];
    this.trim(LINES_MAX);
  }

  /** Before a call whose answer may repeat lines. */
  resume(): void {
    this.seen = new Map([...this.places].map(([stream, place]) => [stream, { ...place }]));
  }

  append(chunk: LogChunk, linesMax: number): void {
    const oldestNs = this.hasEarlier ? (this.rows[0]?.line.unixNs ?? 0n) : 0n;
    for (const line of chunk.lines) {
      if (this.isNote(chunk, line) || line.unixNs < oldestNs || !this.isNew(streamOf(chunk, line), line)) continue;
      this.rows.push(this.row(chunk, line));
    }
    this.trim(linesMax);
  }

  private isNew(stream: string, { unixNs }: LogLine): boolean {
    const seen = this.seen.get(stream);
    if (seen && (unixNs < seen.unixNs || (unixNs === seen.unixNs && seen.lines-- > 0))) return false;
    const place = this.places.get(stream);
    if (place?.unixNs === unixNs) place.lines++;
    else this.places.set(stream, { unixNs, lines: 1 });
    return true;
  }

  private isNote(chunk: LogChunk, line: LogLine): boolean {
    if (line.unixNs) return false;
    const words = new TextDecoder().decode(line.text).replace(/^fairway: /, "");
    if (this.notes.size < NOTES_MAX) this.notes.add(`${chunk.taskName}: ${words}`);
    return true;
  }

  private row({ taskId, taskName }: LogChunk, line: LogLine): Row {
    line.text = line.text.slice(); // a view would keep its whole message in memory
    this.bytes += line.text.length;
    if (line.unixNs > this.newestNs) this.newestNs = line.unixNs;
    return { key: keys++, taskId, taskName, line };
  }

  private trim(linesMax: number): void {
    let count = 0;
    for (; this.rows.length - count > linesMax || this.bytes > BYTES_MAX; count++)
      this.bytes -= this.rows[count]?.line.text.length ?? this.bytes;
    this.rows.splice(0, count);
    this.hasEarlier ||= count > 0;
  }
}

const streamOf = (chunk: LogChunk, line: LogLine) => `${chunk.taskId} ${line.standardError}`;
