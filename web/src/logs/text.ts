// The bytes of a log line as text with styles. Escape sequences become class names or vanish; nothing becomes markup.
export type Range = [start: number, end: number];

export interface Text {
  /** Without escape sequences. */
  plain: string;
  hits: Range[];
  /** From each offset on, up to the next one. */
  styles: { start: number; classes: string }[];
}

export interface Piece {
  text: string;
  classes: string;
  hit: boolean;
}

// The same as hosts leave out when they search.
// biome-ignore lint/suspicious/noControlCharactersInRegex: they are what it looks for
const HIDDEN = /\x1b(?:\[([0-?]*)[ -/]*([@-~])|\][^\x07\x1b]*(?:\x07|\x1b\\)|[()][0-~])|\r/g;
// biome-ignore lint/suspicious/noControlCharactersInRegex: they are what it looks for
const CONTROL = /[\x00-\x08\x0b-\x1f]/g;
const CONTROL_PICTURES = 0x2400;
const ATTRIBUTES: Record<number, string> = { 1: "bold", 2: "dim", 3: "italic", 4: "underline" };
const UNDONE: Record<number, string[]> = { 22: ["bold", "dim"], 23: ["italic"], 24: ["underline"], 39: ["colour"] };
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

/** `matches`: byte offsets, starts and ends in turn. */
export function decode(bytes: Uint8Array, matches: number[]): Text {
  const text: Text = { plain: "", hits: [], styles: [{ start: 0, classes: "" }] };
  const style = new Map<string, string>();
  const edges = [0, ...matches, bytes.length];
  for (let index = 0; index + 1 < edges.length; index++) {
    const start = text.plain.length;
    const part = decoder.decode(bytes.subarray(edges[index], edges[index + 1]));
    let place = 0;
    for (const hidden of part.matchAll(HIDDEN)) {
      text.plain += part.slice(place, hidden.index);
      place = hidden.index + hidden[0].length;
      if (hidden[2] !== "m") continue;
      applyCodes(style, hidden[1] ?? "");
      text.styles.push({ start: text.plain.length, classes: [...style.values()].join(" ") });
    }
    text.plain += part.slice(place);
    if (index % 2) text.hits.push([start, text.plain.length]);
  }
  return text;
}

/** A part of the text, cut wherever a style or a hit begins or ends. */
export function pieces(text: Text, [start, end]: Range): Piece[] {
  const inner = [...text.hits.flat(), ...text.styles.map((style) => style.start)].filter(
    (at) => at > start && at < end,
  );
  const edges = [...new Set([start, ...inner, end])].sort((a, b) => a - b);
  let style = 0;
  return edges.slice(1).map((to, index) => {
    const from = edges[index] ?? start;
    while ((text.styles[style + 1]?.start ?? Infinity) <= from) style++;
    return {
      text: text.plain.slice(from, to),
      classes: text.styles[style]?.classes ?? "",
      hit: hasHit(text, [from, to]),
    };
  });
}

export function hasHit(text: Text, [start, end]: Range): boolean {
  return text.hits.some(([from, to]) => from < end && to > start);
}

/** Strings in JSON can hold escape sequences of their own. */
export function printable(text: string): string {
  return text
    .replace(HIDDEN, "")
    .replace(CONTROL, (character) => String.fromCharCode(CONTROL_PICTURES + character.charCodeAt(0)));
}

/** Select Graphic Rendition. Backgrounds are ignored and colours are the theme's, so that text stays readable. */
function applyCodes(style: Map<string, string>, parameters: string): void {
  const codes = parameters.replaceAll("::", ":").split(/[;:]/).map(Number);
  for (let index = 0; index < codes.length; index++) {
    const code = codes[index] ?? 0;
    const attribute = ATTRIBUTES[code];
    if (code === 0) style.clear();
    else if (attribute) style.set(attribute, `ansi-${attribute}`);
    else if ((code >= 30 && code <= 37) || (code >= 90 && code <= 97)) style.set("colour", `ansi-${code % 10}`);
    else if (code === 38 || code === 48) {
      const count = codes[index + 1] === 5 ? 1 : 3;
      if (code === 38) style.set("colour", `ansi-${nearest(codes.slice(index + 2, index + 2 + count))}`);
      index += 1 + count;
    } else for (const name of UNDONE[code] ?? []) style.delete(name);
  }
}

/** Which of the eight basic colours is like one of the 256, or like red, green and blue. */
function nearest(colour: number[]): number {
  const [number = 0] = colour;
  if (colour.length === 1) {
    if (number < 16) return number % 8;
    return number >= 232 ? 0 : nearest([36, 6, 1].map((step) => Math.floor((number - 16) / step) % 6));
  }
  const half = Math.max(...colour) / 2;
  return colour.reduce((bits, value, index) => bits + (value > half ? 1 << index : 0), 0);
}
