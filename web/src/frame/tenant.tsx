// The tenant whose objects the lists show. It is part of the URL, and links keep it.
import { ALL_TENANTS, control } from "../api/client";
import { useQuery } from "../api/query";
import { navigate, useParam } from "../router";

export function useTenant(): string {
  return useParam("tenant")[0] || ALL_TENANTS;
}

/** `home`: the list to go to when the choice changes. */
export function TenantChoice({ home }: { home: string }) {
  const tenant = useTenant();
  const { data } = useQuery((signal) => control.listTenants({ withoutUsage: true }, { signal }), [], {
    kinds: ["tenant"],
  });
  const names = new Set(data?.tenants.map((view) => view.tenant?.meta?.name ?? ""));
  if (names.size < 2 && tenant === ALL_TENANTS) return null;
  if (tenant !== ALL_TENANTS) names.add(tenant);
  return (
    <select
      aria-label="Tenant"
      value={tenant}
      onChange={({ currentTarget: { value } }) =>
        navigate(`${home}?${new URLSearchParams({ tenant: value === ALL_TENANTS ? "" : value })}`)
      }
    >
      <option value={ALL_TENANTS}>All tenants</option>
      {[...names].sort().map((name) => (
        <option key={name} value={name}>
          {name}
        </option>
      ))}
    </select>
  );
}
