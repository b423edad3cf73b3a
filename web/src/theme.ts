// Dark or light: the system's choice, until the user makes another.
import { Store } from "./store";

export type Theme = "light" | "dark";

const KEY_NAME = "fairway-theme";
const systemDark = matchMedia("(prefers-color-scheme: dark)");
const systemTheme = (): Theme => (systemDark.matches ? "dark" : "light");

export const theme = new Store<Theme>(systemTheme());

function apply(): void {
  const chosen = localStorage.getItem(KEY_NAME);
  const current = chosen === "dark" || chosen === "light" ? chosen : systemTheme();
  document.documentElement.dataset.theme = current;
  theme.set(current);
}

export function switchTheme(): void {
  const other = theme.value === "dark" ? "light" : "dark";
  if (other === systemTheme()) localStorage.removeItem(KEY_NAME);
  else localStorage.setItem(KEY_NAME, other);
  apply();
}

apply();
systemDark.addEventListener("change", apply);
addEventListener("storage", apply);
