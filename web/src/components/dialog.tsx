// A modal dialog. The browser keeps the focus inside, and closes it on Escape.
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";

export function Dialog({
  label,
  onClose,
  children,
}: {
  label: string;
  onClose: () => void;
  children: ComponentChildren;
}) {
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const element = dialog.current;
    const outside = (event: MouseEvent) => event.target === element && element?.close();
    element?.addEventListener("mousedown", outside);
    element?.showModal();
    return () => element?.close(); // gives the focus back
  }, []);
  return (
    <dialog ref={dialog} aria-label={label} onClose={onClose}>
      <div class="stack">{children}</div>
    </dialog>
  );
}
