// The releases of an app, and the way back to one of them.
import { control, inTenant } from "../api/client";
import { useQuery } from "../api/query";
import { Action } from "../components/action";
import { Empty, Loaded } from "../components/states";
import { type Column, Table } from "../components/table";
import { Badge, code, type Status, Time } from "../components/values";
import { type Release, Release_State } from "../gen/api_pb";
import { Actor, Name } from "./listings";

type Props = { tenant: string; app: string };

const REFRESH_MS = 5000;
const COMMIT_CHARACTERS = 7;

function statusOf(release: Release, current: boolean): Status {
  if (release.state === Release_State.FAILED) return [current ? "bad" : "warn", "Failed"];
  if (release.state === Release_State.GOING) return ["info", "Rolling out"];
  if (current) return ["ok", "Current"];
  if (release.rolledBack) return ["warn", "Rolled back"];
  return release.state === Release_State.DONE ? ["idle", "Replaced"] : ["warn", "Unfinished"];
}

function changeOf({ backTo, imagesFrom, commit, changed, message }: Release): string {
  const origin = backTo ? `Back to release ${backTo}` : imagesFrom && `From ${imagesFrom.app}:${imagesFrom.number}`;
  return [origin, commit?.subject, message].filter(Boolean).join(" · ") || changed.join(", ");
}

function RollBackApp({ tenant, app, number }: Props & { number: bigint }) {
  const run = async () => {
    const { plan } = await control.rollBackApp({ app, toRelease: number }, inTenant(tenant));
    const skipped = plan?.servicesSkipped.length ? [`Not run again: ${plan.servicesSkipped.join(", ")}.`] : [];
    return [`Rolling back ${app} to release ${number}.`, ...skipped, ...(plan?.warnings ?? [])].join("\n");
  };
  return (
    <Action
      label="Roll back"
      danger
      look="small"
      right={{ action: "RollBackApp", tenant, object: app }}
      question={`Roll back ${app} to release ${number}?`}
      run={run}
    >
      <p>All services go back together. Data in volumes are not rolled back, and migrations do not run again.</p>
    </Action>
  );
}

export function Releases({ tenant, app }: Props) {
  const query = useQuery((signal) => control.listReleases({ app }, inTenant(tenant, signal)), [tenant, app], {
    kinds: ["app", "service"],
    everyMs: REFRESH_MS,
  });
  const isCurrent = (release: Release) => release.number === query.data?.app?.release;
  const columns: Column<Release>[] = [
    { title: "Release", cell: (each) => <Name text={`Release ${each.number}`} note={changeOf(each)} /> },
    { title: "Status", cell: (each) => <Badge status={statusOf(each, isCurrent(each))} /> },
    {
      title: "Commit",
      kind: "extra",
      cell: ({ commit }) =>
        commit &&
        code(
          commit.id.slice(0, COMMIT_CHARACTERS) +
            (commit.modified ? " (modified)" : "") +
            (commit.notBuilt ? " (not built)" : ""),
        ),
    },
    { title: "By", kind: "extra", cell: (each) => <Actor actor={each.actor} /> },
    { title: "Deployed", kind: "extra", cell: (each) => <Time unixMs={each.meta?.createdUnixMs ?? 0n} /> },
    {
      title: "Roll back",
      kind: "tools",
      cell: (each) =>
        !isCurrent(each) && !each.tooLarge && <RollBackApp tenant={tenant} app={app} number={each.number} />,
    },
  ];
  return (
    <Loaded query={query}>
      {({ releases }) =>
        releases.length ? (
          <Table rows={releases} columns={columns} rowKey={(each) => String(each.number)} />
        ) : (
          <Empty title="No releases yet">The next deploy records the first.</Empty>
        )
      }
    </Loaded>
  );
}
