// What surrounds every view: menu, top bar, and the state of the connection.
import type { ComponentChildren } from "preact";
import { useEffect, useErrorBoundary, useLayoutEffect, useRef, useState } from "preact/hooks";
import { ALL_TENANTS, control, errorText } from "../api/client";
import { connection, reconnect, scope } from "../api/live";
import { useQuery } from "../api/query";
import { signOut } from "../api/session";
import { ActionOutlet, IfAllowed } from "../components/action";
import { Icon, type IconName } from "../components/icons";
import { Failed } from "../components/states";
import { Badge, type Status } from "../components/values";
import { capital } from "../format";
import { useUrl } from "../router";
import { useStore } from "../store";
import { switchTheme } from "../theme";
import { firing, useFiringAlerts } from "../views/alerts";
import { resolve, SECTIONS, type Section } from "../views/routes";
import { type Overlay, Shortcuts, useShortcuts } from "./keyboard";
import { Search } from "./search";
import { TenantChoice, useTenant } from "./tenant";

const CONNECTIONS: Record<string, Status> = {
  connecting: ["idle", "Connecting"],
  live: ["ok", "Live"],
  lost: ["bad", "Offline"],
  refused: ["idle", "Not live"],
};

function Menu({ current, tenant }: { current?: Section; tenant: string }) {
  const alertCount = useStore(firing)?.length ?? 0;
  return (
    <nav aria-label="Sections">
      {SECTIONS.map((section) => {
        const { title, path, icon, group, needs } = section;
        const link = (
          <a
            href={tenant === ALL_TENANTS ? path : `${path}?${new URLSearchParams({ tenant })}`}
            aria-current={section === current ? "page" : undefined}
          >
            <Icon name={icon} />
            {title}
            {icon === "alert" && alertCount > 0 && <span class="counter">{alertCount}</span>}
          </a>
        );
        return (
          <div key={path}>
            {group && <p>{group}</p>}
            {needs ? <IfAllowed right={{ action: needs, tenant }}>{link}</IfAllowed> : link}
          </div>
        );
      })}
    </nav>
  );
}

function IconButton({ icon, label, onClick }: { icon: IconName; label: string; onClick: () => void }) {
  return (
    <button type="button" class={`icon-button ${icon}`} aria-label={label} title={label} onClick={onClick}>
      <Icon name={icon} />
    </button>
  );
}

function ConnectionLost() {
  const now = useStore(connection);
  if (now.state !== "lost") return null;
  return (
    <div class="notice bad problem" role="alert">
      <span>
        <strong>Connection lost at {new Date(now.sinceMs).toLocaleTimeString()}.</strong> What you see may be out of
        date. {capital(errorText(now.error))}
      </span>
      <button type="button" class="button small" onClick={reconnect}>
        Retry now
      </button>
    </div>
  );
}

/** Keeps the menu usable when a view fails. */
function Guarded({ children }: { children: ComponentChildren }) {
  const [error, reset] = useErrorBoundary((thrown) => console.error(thrown));
  return error ? <Failed error={error} retry={reset} /> : children;
}

export function Frame() {
  const { pathname } = useUrl();
  const chosenTenant = useTenant();
  const { section, tenant, view } = resolve(pathname, chosenTenant);
  const caller = useQuery((signal) => control.getCaller({}, { signal }), []).data;
  const { state } = useStore(connection);
  const [overlay, setOverlay] = useState<Overlay>("");
  const [menuOpen, setMenuOpen] = useState(false);
  const main = useRef<HTMLElement>(null);
  useShortcuts(setOverlay);
  useFiringAlerts(chosenTenant);
  useLayoutEffect(() => scope.set(tenant), [tenant]);
  useLayoutEffect(reconnect, []);
  useEffect(() => {
    setMenuOpen(false);
    main.current?.focus({ preventScroll: true });
  }, [pathname]);
  return (
    <div class={menuOpen ? "frame menu-open" : "frame"}>
      <aside>
        <a class="brand" href="/">
          <img src="/static/icon.svg" alt="" width={28} height={28} />
          Fairway
        </a>
        <Menu current={section} tenant={chosenTenant} />
        <div class="account">
          <span title="Signed in as">{caller?.actor}</span>
          <IconButton icon="signOut" label="Sign out" onClick={signOut} />
        </div>
      </aside>
      <header class="top">
        <button
          type="button"
          class="icon-button menu"
          aria-label="Menu"
          aria-expanded={menuOpen}
          onClick={() => setMenuOpen(!menuOpen)}
        >
          <Icon name="menu" />
        </button>
        <strong class="cluster" title="Cluster">
          {caller?.clusterName}
        </strong>
        <TenantChoice home={section?.path ?? "/"} />
        <button
          type="button"
          class="button search"
          aria-label="Search by name or ID"
          onClick={() => setOverlay("search")}
        >
          <Icon name="search" />
          <span>Search by name or ID</span>
          <kbd>/</kbd>
        </button>
        <Badge status={CONNECTIONS[state] ?? ["idle", state]} />
        <IconButton icon="keyboard" label="Keyboard shortcuts" onClick={() => setOverlay("shortcuts")} />
        <IconButton icon="theme" label="Switch between dark and light" onClick={switchTheme} />
      </header>
      <main ref={main} class="stack" tabIndex={-1}>
        <ConnectionLost />
        <Guarded key={`${tenant} ${pathname}`}>{view}</Guarded>
      </main>
      {overlay === "search" && <Search tenant={chosenTenant} onClose={() => setOverlay("")} />}
      {overlay === "shortcuts" && <Shortcuts onClose={() => setOverlay("")} />}
      <ActionOutlet />
    </div>
  );
}
