// The parts of long lists: their pages, their filter, and their headings that sort.
import { html, useState } from './preact.js';
import { useRead } from './reads.js';
import { whole } from './text.js';

const Turn = ({ previous, next }) =>
  html`${previous && html`<button type="button" onClick=${previous}>Previous</button>`}
  ${next && html`<button type="button" onClick=${next}>Next</button>`}`;

// As useRead, for a list that the node returns in pages. The path has a query, and another one begins at the first page.
// The result's buttons turn the pages, and footer(noun) has them after the total if there are several.
export function usePages(path, every) {
  const [turned, setTurned] = useState({ path, after: [] });
  const after = turned.path === path ? turned.after : [];
  const poll = useRead(after.length ? `${path}&after=${encodeURIComponent(after.at(-1))}` : path, every);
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

export const Filter = ({ query, setQuery, name = 'Filter' }) =>
  html`<label class="wide">
    ${name}<input
      id="filter"
      type="search"
      value=${query.match ?? ''}
      onInput=${(event) => setQuery({ ...query, match: event.target.value })}
    />
  </label>`;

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
