// The box that holds each part of a view.
import type { ComponentChildren } from "preact";

interface Props {
  title?: string;
  /** Shown at the right of the title. */
  tools?: ComponentChildren;
  /** No padding, for tables and lists. */
  flush?: boolean;
  children: ComponentChildren;
}

export function Card({ title, tools, flush, children }: Props) {
  return (
    <section class="card" aria-label={title}>
      {(title || tools) && (
        <header>
          {title && <h2>{title}</h2>}
          {tools && <div class="toolbar">{tools}</div>}
        </header>
      )}
      <div class={flush ? undefined : "card-body"}>{children}</div>
    </section>
  );
}
