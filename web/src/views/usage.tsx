// What hosts, services and volumes use, as the cells of lists and as facts.
import type { Usage } from "../api/usage";
import { Nothing, Share, Time, UsedBytes } from "../components/values";
import { bytes, count, percent } from "../format";
import type { NodeSummary, ServiceSummary, VolumeSummary } from "../gen/api_pb";

const PLAIN_FOLDER =
  "Only volumes with a size are measured all the time. `fairway df -v` adds up the files of this one.";

interface Props<Details> {
  its: Details;
  usage: Usage;
}

export function Cpu({ usage: { cpu } }: { usage: Usage }) {
  return cpu === undefined ? <Nothing /> : <span title="100% is one core">{percent(cpu)}</span>;
}

export function HostCpu({ its, usage }: Props<NodeSummary>) {
  const cores = Number(its.machineCpuMillis) / 1000;
  if (usage.cpu === undefined || !cores) return <Cpu usage={usage} />;
  return (
    <span title={`Of ${count(cores, "core")}`}>
      <Share share={usage.cpu / cores} />
    </span>
  );
}

export function HostMemory({ its, usage }: Props<NodeSummary>) {
  return <UsedBytes used={usage.memory} limit={its.machineMemoryBytes} />;
}

export function ServiceMemory({ its, usage }: Props<ServiceSummary>) {
  return <UsedBytes used={usage.memory} limit={its.memoryLimitBytes * BigInt(its.running)} />;
}

export function VolumeUse({ its, usage }: Props<VolumeSummary>) {
  if (its.full) return <Share share={1} text={usage.used ? `full at ${bytes(usage.used)}` : "full"} />;
  if (usage.used !== undefined) return <UsedBytes used={usage.used} limit={its.sizeBytes} />;
  return (
    <span class="muted" title={its.sizeBytes ? "It is measured while it is mounted." : PLAIN_FOLDER}>
      {its.sizeBytes ? `– of ${bytes(its.sizeBytes)}` : "not measured"}
    </span>
  );
}

/** With several targets, each has a line. */
export function LastBackup({ its }: { its: VolumeSummary }) {
  const targets = Object.entries(its.backupsUnixMs).sort(([one], [other]) => one.localeCompare(other));
  if (targets.length > 1) {
    return (
      <>
        {targets.map(([target, unixMs]) => (
          <div key={target}>
            {target}: {unixMs ? <Time unixMs={unixMs} /> : <span class="muted">none yet</span>}
          </div>
        ))}
      </>
    );
  }
  if (its.backupUnixMs) return <Time unixMs={its.backupUnixMs} />;
  return <span class="muted">{its.backupTarget ? "none yet" : "not set up"}</span>;
}
