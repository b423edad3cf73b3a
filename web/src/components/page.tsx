// The frame of a view: its heading, actions and tabs.
import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";
import { capital } from "../format";
import { useParam, useUrl } from "../router";
import { Badge, type Status } from "./values";

interface Props {
  title: string;
  /** The views above this one: text and URL. */
  above?: [string, string][];
  status?: Status;
  about?: ComponentChildren;
  actions?: ComponentChildren;
  children: ComponentChildren;
}

export function Page({ title, above, status, about, actions, children }: Props) {
  useEffect(() => {
    document.title = `${title} · Fairway`;
  }, [title]);
  return (
    <>
      <div class="page-head">
        <div>
          {above && (
            <nav class="crumbs" aria-label="Breadcrumbs">
              {above.map(([text, url]) => (
                <a key={url} href={url}>
                  {text}
                </a>
              ))}
            </nav>
          )}
          <div class="toolbar">
            <h1>{title}</h1>
            {status && <Badge status={status} />}
          </div>
          {about && <p class="muted">{about}</p>}
        </div>
        {actions && <div class="toolbar">{actions}</div>}
      </div>
      {children}
    </>
  );
}

/** Tabs by their name in the URL; the first is the default. Only the chosen one is rendered. */
export function Tabs({ tabs }: { tabs: Record<string, ComponentChildren> }) {
  const { pathname } = useUrl();
  const names = Object.keys(tabs).filter((name) => tabs[name]);
  const [asked] = useParam("tab");
  const current = names.includes(asked) ? asked : (names[0] ?? "");
  return (
    <>
      <nav class="tabs" aria-label="Tabs">
        {names.map((name, index) => (
          <a
            key={name}
            href={index ? `${pathname}?tab=${name}` : pathname}
            aria-current={name === current ? "page" : undefined}
          >
            {capital(name)}
          </a>
        ))}
      </nav>
      <div key={current} class="stack">
        {tabs[current]}
      </div>
    </>
  );
}
