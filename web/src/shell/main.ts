// The shell page: a terminal for a process in a task. It is a page of its own because xterm.js needs inline styles.
import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import "@xterm/xterm/css/xterm.css";
import { signIn } from "../api/session";
import { capital } from "../format";
import { links } from "../links";
import "../styles/base.css";
import "../theme";
import { type End, Session } from "./session";
import "./shell.css";

const BEST_SHELL = ["sh", "-c", "command -v bash >/dev/null && exec bash; exec sh"];
const SCROLLBACK_LINES = 5000;
const UNSHOWN_BYTES_MAX = 8 << 20; // a WebSocket cannot be held back, so a flood is cut

const element = <T extends HTMLElement>(id: string) => document.getElementById(id) as T;
const params = new URLSearchParams(location.search);
const taskId = params.get("task") ?? "";
const name = params.get("name") || taskId;
const frame = element("terminal");
const style = getComputedStyle(frame);
const terminal = new Terminal({
  cursorBlink: true,
  fontFamily: style.getPropertyValue("--mono"),
  fontSize: 13,
  lineHeight: 1.15,
  minimumContrastRatio: 4.5,
  scrollback: SCROLLBACK_LINES,
  theme: { background: style.backgroundColor, foreground: style.color },
});
const fit = new FitAddon();
let session: Session | undefined;
let unshownBytes = 0;
let skipping = false;

function say(words: string, tone: string): void {
  Object.assign(element("status"), { textContent: words, className: `notice ${tone}` });
}

/** The command never comes from the URL: a link must not be able to run one. */
function connect(): void {
  const typed = element<HTMLInputElement>("command").value.match(/"[^"]*"|'[^']*'|\S+/g);
  const start = {
    taskId,
    command: typed?.map((word) => word.replace(/^(["'])(.*)\1$/, "$2")) ?? BEST_SHELL,
    user: element<HTMLInputElement>("user").value.trim(),
    environment: { TERM: "xterm-256color" },
    size: { columns: terminal.cols, rows: terminal.rows },
    tty: true,
    stdin: true,
  };
  session?.close();
  terminal.reset();
  terminal.focus();
  say("Connecting…", "idle");
  element("connect").textContent = "Reconnect";
  session = new Session(params.get("tenant") ?? "", start, { opened: () => say("Connected", "ok"), output, ended });
}

function output(data: Uint8Array): void {
  if (unshownBytes > UNSHOWN_BYTES_MAX) {
    if (!skipping) terminal.write("\r\n[output left out: it comes faster than it can be shown]\r\n");
    skipping = true;
    return;
  }
  skipping = false;
  unshownBytes += data.length;
  terminal.write(data, () => {
    unshownBytes -= data.length;
  });
}

function ended({ exitCode, error }: End): void {
  session = undefined;
  terminal.write("\x1b[?25l"); // no cursor
  if (error?.code === "unauthenticated") signIn();
  else if (error) say(capital(error.message), "bad");
  else if (exitCode === undefined) say("The connection was lost", "bad");
  else say(`Exited with status ${exitCode}`, exitCode ? "warn" : "idle");
}

/** A terminal takes the Tab key, so the keyboard needs another way out. */
function isForTerminal(event: KeyboardEvent): boolean {
  if (event.key === "Tab" && event.shiftKey) return false;
  const key = event.ctrlKey && event.key.toLowerCase();
  if (key !== "c" || !event.shiftKey) return true;
  event.preventDefault(); // Ctrl+Shift+C copies, as in other terminals
  if (event.type === "keydown") navigator.clipboard?.writeText(terminal.getSelection());
  return false;
}

document.title = `${name} · Shell · Fairway`;
Object.assign(element("task"), { textContent: name, href: links.task(taskId) });
terminal.loadAddon(fit);
terminal.open(frame);
terminal.attachCustomKeyEventHandler(isForTerminal);
terminal.onData((text) => session?.type(new TextEncoder().encode(text)));
terminal.onBinary((text) => session?.type(Uint8Array.from(text, (character) => character.charCodeAt(0))));
terminal.onResize(({ cols, rows }) => session?.resize(cols, rows));
fit.fit();
new ResizeObserver(() => fit.fit()).observe(frame);
element("start").addEventListener("submit", (event) => {
  event.preventDefault();
  connect();
});
// A link from elsewhere waits for a click: it would start a process under the user's name.
if (document.referrer.startsWith(`${location.origin}/`)) connect();
else say("Not connected", "idle");
