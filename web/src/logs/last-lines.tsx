// The end of one task's log.
import { control, inTenant } from "../api/client";
import { useQuery } from "../api/query";
import { Card } from "../components/card";
import { links } from "../links";
import { LogBuffer } from "./buffer";
import { Line } from "./line";
import "./logs.css";

const LINES_MAX = 10;
const POLL_MS = 10_000;

/** Renders nothing if the task has no lines. Those of the previous task stay until the new ones have come. */
export function LastLines({ tenant, taskId }: { tenant: string; taskId: string }) {
  const load = async (signal: AbortSignal) => {
    const buffer = new LogBuffer();
    const request = { target: taskId, tailLines: BigInt(LINES_MAX) };
    for await (const chunk of control.logs(request, inTenant(tenant, signal))) buffer.append(chunk, LINES_MAX);
    return buffer.rows;
  };
  const rows = useQuery(load, [tenant], { everyMs: POLL_MS, version: taskId }).data ?? [];
  const [first] = rows;
  if (!first) return null;
  return (
    <Card
      title={`Last log lines of ${first.taskName}`}
      tools={<a href={links.taskLog(first.taskId)}>Whole log</a>}
      flush
    >
      <div class="log last-lines" role="log" aria-label="Last log lines" aria-live="off" tabIndex={0}>
        {rows.map((row) => (
          <Line
            key={`${row.taskId}/${row.line.unixNs}/${rows.indexOf(row)}`}
            row={row}
            withTask={false}
            raw={false}
            day=""
          />
        ))}
      </div>
    </Card>
  );
}
