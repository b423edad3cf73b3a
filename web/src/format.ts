// Numbers, sizes and times as people read them.
type Integer = number | bigint;

const rounded = (value: number) => String(Number(value.toFixed(value < 10 ? 1 : 0)));

export function bytes(size: Integer): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(Math.max(Math.floor(Math.log2(Number(size)) / 10), 0), units.length - 1);
  return `${rounded(Number(size) / 1024 ** power)} ${units[power]}`;
}

export function cores(millis: Integer): string {
  return String(Number((Number(millis) / 1000).toFixed(2)));
}

export function percent(share: number): string {
  return `${rounded(share * 100)}%`;
}

export function duration(ms: Integer): string {
  const seconds = Math.max(Math.floor(Number(ms) / 1000), 0);
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 2 * 86400) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} days`;
}

export function dateTime(unixMs: Integer): string {
  return new Date(Number(unixMs)).toLocaleString(undefined, { dateStyle: "medium", timeStyle: "medium" });
}

/** "1 task", "2,000 tasks". */
export function count(number: Integer, noun: string, plural = `${noun}s`): string {
  return `${number.toLocaleString("en")} ${Number(number) === 1 ? noun : plural}`;
}

/** A text that begins with a name such as host-1 or shop/web stays as it is. */
export function capital(text: string): string {
  return text.replace(/^[a-z](?=[a-z']*( |$))/, (letter) => letter.toUpperCase());
}
