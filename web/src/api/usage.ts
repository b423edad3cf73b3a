// What the objects of a list use now: the newest points of their history.
import { HistoryKind, type ReadHistoryReply, type Summary } from "../gen/api_pb";
import { control, inTenant } from "./client";
import { scope } from "./live";
import { useQuery } from "./query";
import { useMay } from "./rights";

const SAMPLE_MS = 15_000;
const AGE_MS_MAX = 45_000n;
const LINES_MAX = 1000;

export const SEES_HOST_USAGE = { action: "ReadMetrics" };

/** Cores, bytes, and the share of the fullest disk. A value is absent if it was not measured. */
export type Usage = Partial<Record<"cpu" | "memory" | "disk_full" | "used", number>>;

const SOURCES = {
  host: { kind: HistoryKind.HOST, metrics: ["cpu", "memory", "disk_full"] },
  app: { kind: HistoryKind.SERVICE, metrics: ["cpu", "memory"] },
  service: { kind: HistoryKind.SERVICE, metrics: ["cpu", "memory"] },
  volume: { kind: HistoryKind.VOLUME, metrics: ["used"] },
};
export type Measured = keyof typeof SOURCES;

const NONE = new Map<string, Usage>();

function usageById({ lines, truncated }: ReadHistoryReply, of: Measured, rows: Summary[]): Map<string, Usage> {
  const found = new Map<string, Usage>();
  if (truncated && of === "app") return found; // a sum of some services would pass for that of all
  for (const { id, name, tenant, series } of lines) {
    const key = of === "app" ? rows.find((row) => row.tenant === tenant && name.startsWith(`${row.name}/`))?.id : id;
    if (!key) continue;
    const usage: Record<string, number> = found.get(key) ?? {};
    for (const { metric, mean } of series) {
      const newest = mean.filter(Number.isFinite).at(-1);
      if (newest !== undefined) usage[metric] = (usage[metric] ?? 0) + newest;
    }
    found.set(key, usage);
  }
  return found;
}

/** By the id of each row, in one call to only the hosts concerned. Undefined if the user may not see it. */
export function useUsage(of: Measured | undefined, rows: Summary[]): Map<string, Usage> | undefined {
  const seesHosts = useMay(SEES_HOST_USAGE);
  const allowed = of !== "host" || seesHosts;
  const targets = rows.map(({ id }) => id);
  const load = async (signal: AbortSignal) => {
    if (!of || !allowed) return NONE;
    const request = { ...SOURCES[of], targets, lastMs: AGE_MS_MAX, linesMax: LINES_MAX, currentHosts: true };
    return usageById(await control.readHistory(request, inTenant(scope.value, signal)), of, rows);
  };
  const { data, error } = useQuery(load, [of, allowed], { everyMs: SAMPLE_MS, version: targets.join() });
  return allowed === false ? undefined : (!error && data) || NONE;
}
