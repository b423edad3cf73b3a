// The backups of a volume and of the cluster's state, as the cluster has recorded them. No repository is opened.
import type { ComponentChildren } from "preact";
import { control } from "../api/client";
import { useQuery } from "../api/query";
import { Card } from "../components/card";
import { Empty, Loaded } from "../components/states";
import { type Column, Table } from "../components/table";
import { Badge, code, Facts, Nothing, Time } from "../components/values";
import { bytes } from "../format";
import type { BackupPolicy, BackupRun, BackupSnapshot, BackupStatus, BackupTarget, Volume } from "../gen/api_pb";
import { Name } from "./listings";

const SHOWN_MAX = 10;
const POLL_MS = 30_000;

const BACKUPS: Column<BackupSnapshot>[] = [
  { title: "Backup", cell: ({ id }) => code(id) },
  { title: "Taken", cell: ({ unixMs }) => <Time unixMs={unixMs} /> },
  {
    title: "Size",
    cell: (backup) => (
      <>
        {backup.bytes || backup.files ? bytes(backup.bytes) : <Nothing />}{" "}
        {backup.shrunk && <Badge status={["warn", "Much smaller"]} />}
      </>
    ),
  },
  { title: "Started", kind: "extra", cell: ({ manual }) => (manual ? "by hand" : "by the schedule") },
];

export function VolumeBackups({ name, stored: { app, backup, backupStatus } }: { name: string; stored: Volume }) {
  const { run, good, restored, others = {} } = backupStatus ?? {};
  if (!backup && !good && !run) {
    return (
      <Card title="Backups" flush>
        <Empty title="This volume is not backed up">
          {app ? (
            <>
              Give it a target and a schedule in its Compose file:{" "}
              <code>{'x-fairway: {backup: {to: TARGET, schedule: "0 3 * * *"}}'}</code>
            </>
          ) : (
            <>
              Give it a target and a schedule:{" "}
              <code>fairway volume backup {name} --to TARGET --schedule "0 3 * * *"</code>
            </>
          )}
        </Empty>
      </Card>
    );
  }
  const first = backup?.target || good?.snapshot?.target || "";
  const policies = backup ? [backup, ...backup.more] : [];
  const withBackups = Object.keys(others).filter((target) => others[target]?.good);
  const targets = [...new Set([first, ...policies.map(({ target }) => target), ...withBackups.sort()])];
  const busy = run && <Badge status={["info", run.restore ? "Restoring" : "Backing up"]} />;
  return (
    <Card title="Backups" tools={busy} flush>
      {targets.map((target) => (
        <AtTarget
          key={target}
          target={target}
          policy={policies.find((policy) => policy.target === target)}
          status={target === first ? backupStatus : others[target]}
          run={run}
          restored={target === first && (restored ? <Time unixMs={restored.startedUnixMs} /> : "Never")}
        />
      ))}
      {(good || withBackups.length > 0) && (
        <p class="pager">
          <span class="muted">
            <code class="command">fairway backup ls --volume {name}</code> lists all of them, and{" "}
            <code class="command">fairway volume restore {name}</code> brings one back.
          </span>
        </p>
      )}
    </Card>
  );
}

interface AtTargetProps {
  target: string;
  policy?: BackupPolicy;
  status?: BackupStatus;
  run?: BackupRun;
  restored: ComponentChildren;
}

function AtTarget({ target, policy, status, run, restored }: AtTargetProps) {
  const { dueUnixMs, known = [] } = status ?? {};
  const facts = {
    Target: target,
    Schedule: policy?.cron ? code(`${policy.cron} ${policy.timeZone}`.trim()) : "Only on request",
    "Next backup": run?.target !== target && !!policy?.cron && !!dueUnixMs && <Time ahead unixMs={dueUnixMs} />,
    "Last restore or drill": restored,
  };
  return (
    <>
      <div class="card-body">
        <Facts facts={facts} />
      </div>
      {known.length > 0 && <Table rows={known.slice(-SHOWN_MAX).reverse()} columns={BACKUPS} rowKey={({ id }) => id} />}
    </>
  );
}

const TARGETS: Column<BackupTarget>[] = [
  { title: "Target", cell: ({ meta, location }) => <Name text={meta?.name ?? ""} note={location} /> },
  {
    title: "Cluster's state",
    cell: ({ policy, status }) =>
      status?.good ? (
        <Time unixMs={status.good.snapshot?.unixMs} />
      ) : (
        <span class="muted">{policy ? "none yet" : "not set up"}</span>
      ),
  },
  {
    title: "Last verified",
    kind: "extra",
    cell: ({ verification }) =>
      verification?.failures.length ? <Badge status={["warn", "Failed"]} /> : <Time unixMs={verification?.unixMs} />,
  },
];

/** For admins. */
export function BackupTargets() {
  const query = useQuery((signal) => control.listBackupTargets({}, { signal }), [], { everyMs: POLL_MS });
  return (
    <Card title="Backup targets" flush>
      <Loaded query={query}>
        {({ targets }) =>
          targets.length ? (
            <Table rows={targets} columns={TARGETS} rowKey={({ meta }) => meta?.id ?? ""} />
          ) : (
            <Empty title="No backup targets">
              Create one with <code>fairway backup target create</code>.
            </Empty>
          )
        }
      </Loaded>
    </Card>
  );
}
