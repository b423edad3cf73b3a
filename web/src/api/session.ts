// The browser's session with the gateway. Cookies are shared by all ports of an address, so on loopback the gateway
// also wants a key, which it hands over in the fragment of the first URL.
const KEY_NAME = "fairway-key";
const KEY_FRAGMENT = "#key=";

if (location.hash.startsWith(KEY_FRAGMENT)) {
  localStorage.setItem(KEY_NAME, location.hash.slice(KEY_FRAGMENT.length));
  history.replaceState(null, "", location.pathname + location.search);
}

export function sessionKey(): string {
  return localStorage.getItem(KEY_NAME) ?? "";
}

/** Leaves for the sign-in page, which comes back to this view. */
export function signIn(): void {
  location.assign(`/auth/signin?next=${encodeURIComponent(location.pathname + location.search)}`);
}

export async function signOut(): Promise<void> {
  await fetch("/auth/signout", { method: "POST", headers: { "Fairway-Key": sessionKey() } });
  localStorage.removeItem(KEY_NAME);
  location.assign("/auth/signin");
}
