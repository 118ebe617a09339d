// The small components that all screens share.
import { Chart } from './chart.js';
import { html, useEffect, useRef } from './preact.js';
import { whole } from './text.js';

// A button that is disabled while there is a refusal from useRefusal.
export const Action = ({ refusal, children, disabled, ...rest }) =>
  html`<button ...${rest} disabled=${disabled || refusal !== ''} title=${refusal || undefined}>${children}</button>`;

// A metric with its name, and optionally a chart of its points. Without the span, a new type of value would move the chart, and take its focus.
export function Stat({ name, value, series, tone, show = whole, label = name, class: kind, ...chart }) {
  return html`<div class=${kind}>
    <dt>${name}</dt>
    <dd class=${tone || ''}>
      <span>${value} </span
      >${series !== undefined && html`<${Chart} points=${series} label=${label} show=${show} ...${chart} />`}
    </dd>
  </div>`;
}

export const Command = ({ children }) => html`<p class="soft">Equivalent command: <code>${children}</code></p>`;

// The header sets the name, once the node has sent it.
export const cluster = { name: null };

// A real dialog: Escape closes it, and the focus returns. A click beside it does not, since that also ends a selection.
export function Dialog({ title, close, onCancel, children }) {
  const element = useRef(null);
  useEffect(() => {
    const before = document.activeElement;
    element.current.showModal();
    return () => before?.focus?.();
  }, []);
  return html`<dialog ref=${element} aria-label=${title} onClose=${close} onCancel=${onCancel}>
    <h2>${title}</h2>
    ${children}
  </dialog>`;
}

export const Field = ({ name, value, set, ...more }) =>
  html`<label>
    ${name}<input autocomplete="off" ...${more} value=${value} onInput=${(event) => set(event.target.value)} />
  </label>`;
