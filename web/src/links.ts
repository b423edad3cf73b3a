// The URLs of objects.
const path = (...parts: string[]) => `/${parts.map(encodeURIComponent).join("/")}`;

export const links = {
  host: (name: string) => path("hosts", name),
  app: (tenant: string, app: string) => path("apps", tenant, app),
  service: (tenant: string, app: string, name: string) => path("services", tenant, app, name),
  serviceTab: (tenant: string, app: string, name: string, tab: string): string =>
    `${links.service(tenant, app, name)}?tab=${tab}`,
  task: (id: string) => path("tasks", id),
  taskLog: (id: string) => `${path("tasks", id)}?tab=logs`,
  volume: (id: string) => path("volumes", id),
  maintenance: (name: string) => path("maintenance", name),
  shell: (tenant: string, id: string, name: string) => `/shell?${new URLSearchParams({ tenant, task: id, name })}`,
};
