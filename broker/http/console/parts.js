// The components and hooks that all screens share.
import { html, useCallback, useLayoutEffect, useRef, useState } from './preact.js';
import { get } from './api.js';
import { Chart } from './chart.js';
import { whole } from './text.js';

// Effects run with the render. Preact's own useEffect waits for the next frame, so input before that frame would
// miss a new listener or dialog, or meet the previous request's data.
const useEffect = useLayoutEffect;

export { html, useCallback, useEffect, useRef, useState };
export const POLL_MS = 2000;

const PAUSE_PER_RESPONSE_TIME = 4;
const PAUSE_MS_MAX = 10000;

// The response to a GET, polled every two seconds while the page is visible. The last response stays if one fails.
// A slow request is repeated less often, so that an open console does not keep the node of a large cluster busy.
export function usePoll(path, every = POLL_MS) {
  const [state, setState] = useState({ data: null, error: null, at: 0 });
  const refresh = useRef(() => {});
  useEffect(() => {
    let timer;
    let cancelled = false;
    const poll = async () => {
      clearTimeout(timer);
      const began = Date.now();
      if (!document.hidden) {
        try {
          const data = await get(path);
          if (!cancelled) setState({ data, error: null, at: Date.now() });
        } catch (error) {
          if (!cancelled) setState((last) => ({ ...last, error }));
          if (error.status === 401) {
            dispatchEvent(new Event('login'));
            return;
          }
        }
      }
      if (!cancelled && every)
        timer = setTimeout(
          poll,
          Math.max(every, Math.min(PAUSE_MS_MAX, PAUSE_PER_RESPONSE_TIME * (Date.now() - began))),
        );
    };
    setState((last) => (last.path === path ? last : { data: null, error: null, at: 0, path }));
    refresh.current = poll;
    poll();
    document.addEventListener('visibilitychange', poll);
    return () => {
      cancelled = true;
      clearTimeout(timer);
      document.removeEventListener('visibilitychange', poll);
    };
  }, [path, every]);
  return { ...state, refresh: () => refresh.current() };
}

const Turn = ({ previous, next }) =>
  html`${previous && html`<button type="button" onClick=${previous}>Previous</button>`}
  ${next && html`<button type="button" onClick=${next}>Next</button>`}`;

// As usePoll, for a list that the node returns in pages. The path has a query, and another one begins at the first page.
// The result's buttons turn the pages, and footer(noun) has them after the total if there are several.
export function usePages(path, every = POLL_MS) {
  const [turned, setTurned] = useState({ path, after: [] });
  const after = turned.path === path ? turned.after : [];
  const poll = usePoll(after.length ? `${path}&after=${encodeURIComponent(after.at(-1))}` : path, every);
  const to = (cursors) => () => setTurned({ path, after: cursors });
  const next = poll.data?.next ?? null;
  const buttons = html`<${Turn}
    previous=${after.length > 0 && to(after.slice(0, -1))}
    next=${next !== null && to([...after, next])}
  />`;
  const footer = (noun) =>
    (after.length > 0 || next !== null) && html`<p class="soft">${whole(poll.data.total)} ${noun} ${buttons}</p>`;
  return { ...poll, buttons, footer };
}

export const PAGE_ROWS = 100;

// Shows a list that came as a whole in pages, since a browser needs seconds for thousands of rows.
export function Paged({ rows, noun, size = PAGE_ROWS, children }) {
  const [wanted, setFirst] = useState(0);
  const first = wanted < rows.length ? wanted : 0;
  const end = Math.min(first + size, rows.length);
  return html`${children(rows.slice(first, end))}${
    rows.length > size &&
    html`<p class="soft">
      ${whole(first + 1)} to ${whole(end)} of ${whole(rows.length)} ${noun}${' '}
      <${Turn}
        previous=${first > 0 && (() => setFirst(first - size))}
        next=${end < rows.length && (() => setFirst(end))}
      />
    </p>`
  }`;
}

const PERMISSION_POLL_MS = 10000;

// Why the user may not do something, such as 'delete' with 'topic:orders'. It is '' if it may, and null until the node
// has responded. If this check fails, the request itself decides. A resource without a name stands for any of its type.
export function useRefusal(operation, resource) {
  const any = resource !== 'cluster' && !resource.includes(':');
  const { data, error } = usePoll(
    `v1/session?operation=${operation}&resource=${encodeURIComponent(resource)}${any ? '&any=true' : ''}`,
    PERMISSION_POLL_MS,
  );
  if (data === null) return error ? '' : null;
  return data.mode !== 'on' || data.allowed ? '' : `You may not ${operation} ${any ? `any ${resource}` : resource}`;
}

// A button that is disabled while there is a refusal from useRefusal.
export const Action = ({ refusal, children, disabled, ...rest }) =>
  html`<button ...${rest} disabled=${disabled || refusal !== ''} title=${refusal || undefined}>${children}</button>`;

export function Problem({ error }) {
  return error && html`<p class="note bad" role="alert">${error.message} <span class="soft">${error.hint}</span></p>`;
}

// The part of a screen that depends on a response.
export function Loaded({ of, children }) {
  if (of.data === null)
    return of.error ? html`<${Problem} error=${of.error} />` : html`<p class="empty">Loading ...</p>`;
  return html`<${Problem} error=${of.error} />
    <div class=${of.error ? 'stale' : ''}>${children(of.data)}</div>`;
}

// A metric with its name, and optionally a chart of its points. Without the span, a new type of value would move the chart, and take its focus.
export function Stat({ name, value, series, tone, show = whole, label = name, ...chart }) {
  return html`<div>
    <dt>${name}</dt>
    <dd class=${tone || ''}>
      <span>${value} </span
      >${series !== undefined && html`<${Chart} points=${series} label=${label} show=${show} ...${chart} />`}
    </dd>
  </div>`;
}

// A real dialog: Escape closes it, and the focus returns.
export function Dialog({ title, close, children }) {
  const element = useRef(null);
  useEffect(() => {
    const before = document.activeElement;
    element.current.showModal();
    return () => before?.focus?.();
  }, []);
  return html`<dialog
    ref=${element}
    aria-label=${title}
    onClose=${close}
    onClick=${(event) => event.target === element.current && close()}
  >
    <h2>${title}</h2>
    ${children}
  </dialog>`;
}

export const Command = ({ children }) => html`<p class="soft">Equivalent command: <code>${children}</code></p>`;

export const ClusterName = ({ id }) => html`<p>Cluster: <strong>${location.host}</strong>${id && ` (id ${id})`}</p>`;

// A dialog before something is destroyed. The user types its name, once it is `ready`.
export function Confirm({ title, name, action, command, run, close, children, clusterId, ready = true }) {
  const [typed, setTyped] = useState('');
  const input = useRef(null);
  useEffect(() => {
    input.current?.focus();
  }, [ready]);
  const [error, setError] = useState(null);
  const submit = async (event) => {
    event.preventDefault();
    try {
      await run();
      close();
    } catch (failed) {
      setError(failed);
    }
  };
  return html`<${Dialog} title=${title} close=${close}>
    <form onSubmit=${submit}>
      <${ClusterName} id=${clusterId} />${children}<${Problem} error=${error} />
      ${
        ready &&
        html`<label>
          Type ${name} to confirm<input
            value=${typed}
            onInput=${(event) => setTyped(event.target.value)}
            autocomplete="off"
            ref=${input}
          />
        </label>`
      }
      <${Command}>${command}<//>
      <menu>
        <button type="button" onClick=${close}>Cancel</button>
        <button class="danger" disabled=${!ready || typed !== name}>${action}</button>
      </menu>
    </form>
  <//>`;
}

export const link = (...parts) => '#/' + parts.map(encodeURIComponent).join('/');
export const go = (...parts) => {
  location.hash = link(...parts);
};

// A heading that sorts. The highest come first.
export function Sort({ by, name, children, number, small }) {
  const [sort, setSort] = by;
  const sign = sort === `-${name}` ? ' ↓' : sort === name ? ' ↑' : '';
  const order = sort === `-${name}` ? 'descending' : sort === name ? 'ascending' : 'none';
  const next = sort === `-${name}` ? name : `-${name}`;
  return html`<th class=${`${number ? 'number' : ''} ${small ? 'small' : ''}`} aria-sort=${order}>
    <button onClick=${() => setSort(next)}>${children}${sign}</button>
  </th>`;
}
