// Lines that are JSON objects. Their parts are ranges of the text, so hits stay marked and long numbers keep their digits.
import type { Range } from "./text";

export interface Field {
  name: string;
  nameAt: Range;
  /** Of a string, without its quotes. */
  valueAt: Range;
  isString: boolean;
}

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s"{}[\],:]+/g;
const LENGTH_MAX = 64 << 10;
const INDENT_MAX = 20;

/** Undefined where the text is no object. */
export function fieldsOf(text: string): Field[] | undefined {
  if (text.length > LENGTH_MAX || !text.trimStart().startsWith("{")) return undefined;
  try {
    JSON.parse(text);
  } catch {
    return undefined;
  }
  const fields: Field[] = [];
  let depth = 0;
  let nameAt: Range | undefined;
  let start = -1;
  let end = 0;
  for (const { 0: token, index } of text.matchAll(TOKEN)) {
    if (depth === 1 && nameAt && (token === "," || token === "}")) {
      const quote = text[start] === '"' ? 1 : 0;
      fields.push({ name: text.slice(...nameAt), nameAt, valueAt: [start + quote, end - quote], isString: quote > 0 });
      nameAt = undefined;
      start = -1;
    } else if (depth === 1 && !nameAt) nameAt = [index + 1, index + token.length - 1];
    else if (nameAt && start < 0 && token !== ":") start = index;
    end = index + token.length;
    depth += Number(token === "{" || token === "[") - Number(token === "}" || token === "]");
  }
  return fields.length ? fields : undefined;
}

/** A part of a string as it reads; unchanged where it was cut within an escape. */
export function unescaped(part: string): string {
  try {
    return JSON.parse(`"${part}"`);
  } catch {
    return part;
  }
}

export function indented(text: string): string {
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`;
  const tokens = text.match(TOKEN) ?? [];
  const opens = (token?: string) => token === "{" || token === "[";
  const closes = (token?: string) => token === "}" || token === "]";
  const laidOut = tokens.map((token, index) => {
    depth += Number(opens(token)) - Number(closes(token));
    if (opens(token)) return closes(tokens[index + 1]) ? token : token + newLine();
    if (closes(token)) return opens(tokens[index - 1]) ? token : newLine() + token;
    return token === "," ? token + newLine() : token === ":" ? ": " : token;
  });
  return laidOut.join("");
}
