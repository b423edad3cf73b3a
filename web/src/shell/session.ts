// One process in a task, over the gateway's WebSocket.
import { create, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { sessionKey } from "../api/session";
import { ExecInputSchema, ExecOutputSchema } from "../gen/api_pb";

const MESSAGE_BYTES_MAX = 64 << 10;

type Input = NonNullable<MessageInitShape<typeof ExecInputSchema>["input"]>;
type Start = Extract<Input, { case: "start" }>["value"];

export interface End {
  exitCode?: number;
  error?: { code: string; message: string };
}

export interface Listener {
  opened(): void;
  output(data: Uint8Array): void;
  /** With neither an exit code nor an error, the connection was lost. */
  ended(end: End): void;
}

export class Session {
  private readonly socket: WebSocket;
  private early: Input[]; // until the socket is open

  constructor(tenant: string, start: Start, listener: Listener) {
    const url = new URL(`/fairway.v1.Control/Exec?${new URLSearchParams({ tenant })}`, location.href);
    url.protocol = url.protocol.replace("http", "ws");
    const end: End = {};
    this.early = [{ case: "start", value: start }];
    this.socket = new WebSocket(url, ["fairway.v1", `key.${sessionKey()}`]);
    this.socket.binaryType = "arraybuffer";
    this.socket.onopen = () => {
      for (const input of this.early.splice(0)) this.send(input);
      listener.opened();
    };
    this.socket.onclose = () => listener.ended(end);
    this.socket.onmessage = ({ data }) => {
      if (typeof data === "string") {
        end.error = JSON.parse(data).error;
        return;
      }
      const { output } = fromBinary(ExecOutputSchema, new Uint8Array(data));
      if (output.case === "exitCode") end.exitCode = output.value;
      else if (output.case) listener.output(output.value);
    };
  }

  type(data: Uint8Array): void {
    for (let start = 0; start < data.length; start += MESSAGE_BYTES_MAX)
      this.send({ case: "stdin", value: data.subarray(start, start + MESSAGE_BYTES_MAX) });
  }

  resize(columns: number, rows: number): void {
    this.send({ case: "resize", value: { columns, rows } });
  }

  /** The listener hears no more. */
  close(): void {
    this.socket.onopen = this.socket.onclose = this.socket.onmessage = null;
    this.socket.close();
  }

  private send(input: Input): void {
    if (this.socket.readyState === WebSocket.CONNECTING) this.early.push(input);
    else if (this.socket.readyState === WebSocket.OPEN)
      this.socket.send(toBinary(ExecInputSchema, create(ExecInputSchema, { input })));
  }
}
