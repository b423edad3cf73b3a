// The URL is the state of the page. Ordinary links to other views are followed without loading the page again.
import { Store, useStore } from "./store";

const here = () => location.pathname + location.search;
const address = new Store(here());
const NOT_VIEWS = /^\/(auth|static|shell)(\/|$)/;

/** The choice of a tenant stays, unless `to` has one; an empty one ends it. */
export function navigate(to: string, { replace = false } = {}): void {
  const url = new URL(to, location.href);
  const tenant = url.searchParams.get("tenant") ?? new URLSearchParams(location.search).get("tenant");
  if (tenant) url.searchParams.set("tenant", tenant);
  else url.searchParams.delete("tenant");
  if (url.href === location.href) return;
  if (url.pathname !== location.pathname) scrollTo(0, 0);
  if (replace) history.replaceState(null, "", url);
  else history.pushState(null, "", url);
  address.set(here());
}

export function useUrl(): URL {
  return new URL(useStore(address), location.origin);
}

/** The current URL with other query parameters; an empty value removes one. */
export function withParams(changes: Record<string, string>): string {
  const url = new URL(location.href);
  for (const [name, value] of Object.entries(changes)) {
    if (value) url.searchParams.set(name, value);
    else url.searchParams.delete(name);
  }
  return url.pathname + url.search;
}

/** A query parameter as state. Setting it adds no entry to the browser's history. */
export function useParam(name: string, fallback = ""): [string, (value: string) => void] {
  const set = (value: string) => navigate(withParams({ [name]: value === fallback ? "" : value }), { replace: true });
  return [useUrl().searchParams.get(name) ?? fallback, set];
}

addEventListener("popstate", () => address.set(here()));
addEventListener("click", (event) => {
  const link = (event.target as Element).closest("a");
  const plain = event.button === 0 && !(event.metaKey || event.ctrlKey || event.shiftKey || event.altKey);
  if (!link || !plain || event.defaultPrevented || link.target || link.hasAttribute("download")) return;
  if (link.origin !== location.origin || link.hash || NOT_VIEWS.test(link.pathname)) return;
  event.preventDefault();
  navigate(link.href);
});
