// Every view with its URL, and the sections of the menu.
import type { ComponentChildren } from "preact";
import { ALL_TENANTS } from "../api/client";
import type { DetailsCase } from "../api/live";
import { Card } from "../components/card";
import type { IconName } from "../components/icons";
import { Page } from "../components/page";
import { Empty } from "../components/states";
import { List, type Listing } from "../components/table";
import { AlertsView } from "./alerts";
import { AppView } from "./app";
import { DoctorView } from "./doctor";
import { HostsView, HostView } from "./host";
import { APPS, AUDIT, EVENTS, ROUTES, SERVICES, TASKS } from "./listings";
import { MaintenanceView, RunView } from "./maintenance";
import { OverviewView } from "./overview";
import { RolloutsView } from "./rollouts";
import { ServiceView } from "./service";
import { TaskView } from "./task";
import { TrashView } from "./trash";
import { VolumesView, VolumeView } from "./volume";

export interface Section {
  title: string;
  path: string;
  icon: IconName;
  /** Pressed after g. */
  shortcut: string;
  /** Begins a group of the menu. */
  group?: string;
  /** It is in the menu only for who may call this method. */
  needs?: string;
  view(tenant: string): ComponentChildren;
}

function listed<Case extends DetailsCase>(title: string, listing: Listing<Case>) {
  return {
    title,
    path: `/${title.toLowerCase()}`,
    view: () => (
      <Page title={title}>
        <List of={listing} />
      </Page>
    ),
  };
}

export const SECTIONS: Section[] = [
  { title: "Overview", path: "/", icon: "overview", shortcut: "o", view: () => <OverviewView /> },
  { title: "Alerts", path: "/alerts", icon: "alert", shortcut: "l", view: (tenant) => <AlertsView tenant={tenant} /> },
  { ...listed("Apps", APPS), icon: "app", shortcut: "a", group: "Workloads" },
  { ...listed("Services", SERVICES), icon: "service", shortcut: "s" },
  { ...listed("Tasks", TASKS), icon: "task", shortcut: "t" },
  { title: "Rollouts", path: "/rollouts", icon: "rollout", shortcut: "u", view: () => <RolloutsView /> },
  { ...listed("Routes", ROUTES), icon: "route", shortcut: "r" },
  { title: "Volumes", path: "/volumes", view: () => <VolumesView />, icon: "volume", shortcut: "v" },
  { title: "Trash", path: "/trash", view: (tenant) => <TrashView tenant={tenant} />, icon: "trash", shortcut: "b" },
  { title: "Hosts", path: "/hosts", view: () => <HostsView />, icon: "host", shortcut: "h", group: "Cluster" },
  {
    title: "Maintenance",
    path: "/maintenance",
    icon: "maintenance",
    shortcut: "m",
    needs: "Doctor",
    view: () => <MaintenanceView />,
  },
  { title: "Doctor", path: "/doctor", icon: "doctor", shortcut: "d", needs: "Doctor", view: () => <DoctorView /> },
  { ...listed("Events", EVENTS), icon: "event", shortcut: "e", group: "Activity" },
  { ...listed("Audit", AUDIT), icon: "audit", shortcut: "i", needs: "ListAudit" },
];

export interface Resolved {
  section?: Section;
  /** Whose objects the view shows. */
  tenant: string;
  view: ComponentChildren;
}

function segments(path: string): string[] {
  try {
    return path.split("/").filter(Boolean).map(decodeURIComponent);
  } catch {
    return [path];
  }
}

/** The view at `path`; links.ts makes these paths. `tenant` is the user's choice, which a link to an object overrides. */
export function resolve(path: string, tenant: string): Resolved {
  const [first = "", ...rest] = segments(path);
  const [a = "", b = "", c = ""] = rest;
  const section = SECTIONS.find((each) => each.path === `/${first}`);
  if (section && !rest.length) return { section, tenant, view: section.view(tenant) };
  const objects: Record<string, Resolved> = {
    "hosts/1": { tenant, view: <HostView name={a} /> },
    "apps/2": { tenant: a, view: <AppView tenant={a} app={b} /> },
    "services/3": { tenant: a, view: <ServiceView app={b} name={c} /> },
    "tasks/1": { tenant: ALL_TENANTS, view: <TaskView id={a} /> },
    "volumes/1": { tenant: ALL_TENANTS, view: <VolumeView id={a} /> },
    "maintenance/1": { tenant, view: <RunView name={a} /> },
  };
  const missing = (
    <Page title="Not found">
      <Card flush>
        <Empty title="There is no such page">
          Go to the <a href="/">overview</a>, or press / to search.
        </Empty>
      </Card>
    </Page>
  );
  return { section, ...(objects[`${first}/${rest.length}`] ?? { tenant, view: missing }) };
}
