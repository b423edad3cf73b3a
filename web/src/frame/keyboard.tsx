// Keyboard shortcuts, and the dialog that lists them.
import { useEffect } from "preact/hooks";
import { Dialog } from "../components/dialog";
import { navigate } from "../router";
import { SECTIONS } from "../views/routes";

export type Overlay = "search" | "shortcuts" | "";

function focusRow(step: number): void {
  const names = [...document.querySelectorAll<HTMLElement>("main a.name")];
  names[Math.max(names.indexOf(document.activeElement as HTMLElement) + step, 0)]?.focus();
}

export function useShortcuts(open: (overlay: Overlay) => void): void {
  useEffect(() => {
    let previous = "";
    function onKey(event: KeyboardEvent) {
      const { key, ctrlKey, metaKey, altKey } = event;
      const section = previous === "g" && SECTIONS.find(({ shortcut }) => shortcut === key);
      previous = "";
      if (document.querySelector("dialog[open]")) return;
      if (key === "k" && (ctrlKey || metaKey)) open("search");
      else if (ctrlKey || metaKey || altKey || (event.target as Element).closest("input, select, textarea")) return;
      else if (section) navigate(section.path);
      else if (key === "g") previous = key;
      else if (key === "/") open("search");
      else if (key === "?") open("shortcuts");
      else if (key === "j" || key === "k") focusRow(key === "j" ? 1 : -1);
      else return;
      event.preventDefault();
    }
    addEventListener("keydown", onKey);
    return () => removeEventListener("keydown", onKey);
  }, [open]);
}

export function Shortcuts({ onClose }: { onClose: () => void }) {
  const rows = [
    ["Search", "/"],
    ["Next, previous row", "j k"],
    ["This list", "?"],
    ...SECTIONS.map(({ title, shortcut }) => [title, `g ${shortcut}`]),
  ];
  return (
    <Dialog label="Keyboard shortcuts" onClose={onClose}>
      <h2>Keyboard shortcuts</h2>
      <dl class="shortcuts">
        {rows.map(([title, keys]) => (
          <div key={title}>
            <dt>{title}</dt>
            <dd>
              {keys?.split(" ").map((key) => (
                <kbd key={key}>{key}</kbd>
              ))}
            </dd>
          </div>
        ))}
      </dl>
      <div class="toolbar end">
        <button type="button" class="button" onClick={onClose}>
          Close
        </button>
      </div>
    </Dialog>
  );
}
