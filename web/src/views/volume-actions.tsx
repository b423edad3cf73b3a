// What can be done to a volume. Its host does the work, and the volume's page shows the result.
import { control, inTenant } from "../api/client";
import { Action } from "../components/action";
import type { Row } from "../components/table";
import { bytes } from "../format";
import { fullName } from "./listings";

type Props = { volume: Row<"volume"> };

const UNITS = { MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40 };

const rightTo = (action: string, { tenant, app }: Row<"volume">) => ({ action, tenant, object: app });

function BackUp({ volume }: Props) {
  const name = fullName(volume);
  const targets = Object.keys(volume.its.backupsUnixMs).sort().join(" and ") || volume.its.backupTarget;
  const run = async () => {
    const { runs, problems } = await control.backUpVolume({ volume: volume.id }, inTenant(volume.tenant));
    const begun = runs.flatMap((each) => [`The backup of ${each.name} has begun.`, ...each.warnings]);
    return [...new Set(begun), ...problems].join("\n");
  };
  return (
    <Action label="Back up now" right={rightTo("BackUpVolume", volume)} question={`Back up ${name}?`} run={run}>
      <p>The backup goes to {targets}, and is kept until you remove it.</p>
    </Action>
  );
}

function Grow({ volume }: Props) {
  const name = fullName(volume);
  const size = Number(volume.its.sizeBytes);
  const unit = size < UNITS.GiB ? UNITS.MiB : UNITS.GiB;
  const run = async (field: (name: string) => string) => {
    const value = BigInt(field("size")) * BigInt(field("unit"));
    await control.changeVolume({ volume: volume.id, change: { case: "growBytes", value } }, inTenant(volume.tenant));
    return `Growing ${name} to ${bytes(value)}.`;
  };
  return (
    <Action label="Grow" right={rightTo("ChangeVolume", volume)} question={`Grow ${name}?`} run={run}>
      <p>It has {bytes(size)}, and cannot shrink again. Also put the new size into the Compose file.</p>
      <div class="toolbar">
        <label class="field">
          New size{" "}
          <input name="size" type="number" min={1} max={2 ** 20} required defaultValue={Math.ceil((2 * size) / unit)} />
        </label>
        <label class="field">
          Unit
          <select name="unit">
            {Object.entries(UNITS).map(([text, value]) => (
              <option key={text} value={value} selected={value === unit}>
                {text}
              </option>
            ))}
          </select>
        </label>
      </div>
    </Action>
  );
}

function Snapshot({ volume }: Props) {
  const name = fullName(volume);
  const run = async (field: (name: string) => string) => {
    const value = field("name");
    await control.changeVolume({ volume: volume.id, change: { case: "snapshot", value } }, inTenant(volume.tenant));
    return `Taking the snapshot ${value} of ${name}.`;
  };
  return (
    <Action
      label="Take snapshot"
      right={rightTo("ChangeVolume", volume)}
      question={`Take a snapshot of ${name}?`}
      run={run}
    >
      <p>A snapshot is stored with the volume, so it does not replace a backup.</p>
      <label class="field">
        Name <input name="name" required maxLength={63} autoComplete="off" />
      </label>
    </Action>
  );
}

export function VolumeActions({ volume }: Props) {
  const { backupTarget, canGrow, canSnapshot } = volume.its;
  return (
    <>
      {backupTarget && <BackUp volume={volume} />}
      {canSnapshot && <Snapshot volume={volume} />}
      {canGrow && <Grow volume={volume} />}
    </>
  );
}
