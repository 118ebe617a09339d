// JSON as a coloured tree, and its fields. The text is not given to JSON.parse, which would round and reorder it.
import { html, useState } from './preact.js';
import { isJson } from './record_text.js';
import { counted, whole } from './text.js';

const TOKEN = /\s*(?:([[\]{},:])|("(?:[^"\\]|\\.)*")|(-?\d[\d.eE+-]*|true|false|null))/gy;
const OPEN_LEVELS = 4;
const MEMBERS_SHOWN = 200;

const kindOf = (text) => ({ '"': 'string', t: 'literal', f: 'literal', n: 'literal' })[text[0]] ?? 'numeral';

// Returns a value as { kind, start, end }, and an object or array also with `members`: a list of [name, value].
// Of a text that is cut, it returns what is there, and a value that is incomplete has no `end`.
function parse(text, isCut) {
  const root = { kind: 'array', members: [] };
  const open = [root];
  let name = null;
  for (const { 0: all, 1: sign, 2: string, 3: word, index } of text.matchAll(TOKEN)) {
    const [parent, token, end] = [open.at(-1), sign ?? string ?? word, index + all.length];
    if (sign === ',' || sign === ':') continue;
    if (sign === '}' || sign === ']') {
      if (parent === root) break;
      open.pop().end = end;
    } else if (parent.kind === 'object' && name === null) {
      if (!string || !isJson(string)) break;
      name = JSON.parse(string);
    } else {
      const start = end - token.length;
      const value = sign
        ? { kind: sign === '{' ? 'object' : 'array', start, members: [] }
        : { kind: kindOf(token), start, end: isCut && word && end === text.length ? undefined : end };
      parent.members.push([name ?? String(parent.members.length), value]);
      name = null;
      if (sign) open.push(value);
    }
  }
  return root.members[0]?.[1] ?? null;
}

// The tree of a record's key or value, or null unless that is an object or an array.
export function treeOf(part) {
  const text = part?.type === 'STRING' ? part.data : '';
  return /^\s*[[{]/.test(text) && (part.size || isJson(text)) ? parse(text, Boolean(part.size)) : null;
}

// A field is named as in a search: .customer.city. A dot, a comma or a percent sign in a name is percent-encoded.
const step = (name) => `.${name.replace(/[.,%]/g, (sign) => `%${sign.charCodeAt(0).toString(16)}`)}`;

// The text and the kind of a field of `part`, whose tree is given, or null if it has no such field.
export function fieldOf(part, tree, path) {
  const unknown = { kind: 'soft', text: 'cut off' };
  let value = tree;
  for (const wanted of path.split(/(?=\.)/)) {
    const found = value?.members?.findLast(([name]) => step(name) === wanted);
    if (!found) return value && value.end === undefined ? unknown : null;
    value = found[1];
  }
  return value.end === undefined ? unknown : { kind: value.kind, text: part.data.slice(value.start, value.end) };
}

function Members({ value, path, depth, ...shared }) {
  const [count, setCount] = useState(MEMBERS_SHOWN);
  const hidden = value.members.length - count;
  return html`<ul>
    ${value.members.slice(0, count).map(
      ([name, member]) =>
        html`<li>
          <${Member}
            name=${name}
            isItem=${value.kind === 'array'}
            value=${member}
            path=${path + step(name)}
            depth=${depth}
            ...${shared}
          />
        </li>`,
    )}
    ${
      hidden > 0 &&
      html`<li>
        <button class="plain" onClick=${() => setCount(count + MEMBERS_SHOWN)}>${whole(hidden)} more</button>
      </li>`
    }
  </ul>`;
}

function Member({ name, isItem, value, path, depth, ...shared }) {
  const { text, columns, toggleColumn } = shared;
  const [isOpen, setOpen] = useState(depth < OPEN_LEVELS);
  const label = html`<span class=${isItem ? 'soft' : 'name'}>${isItem ? name : JSON.stringify(name)}</span>:`;
  if (!value.members?.length) {
    return html`<div class="leaf">
      <span>${label} <span class=${value.kind}>${text.slice(value.start, value.end)}</span></span>
      <button
        class="column"
        aria-label=${`Column ${path}`}
        aria-pressed=${columns.includes(path)}
        title="Show this field as a column"
        onClick=${() => toggleColumn(path)}
      ></button>
    </div>`;
  }
  const size =
    value.kind === 'array'
      ? `[${counted(value.members.length, 'item')}]`
      : `{${counted(value.members.length, 'field')}}`;
  return html`<details open=${isOpen} onToggle=${(event) => setOpen(event.target.open)}>
    <summary>${label} <span class="soft">${size}</span></summary>
    ${isOpen && html`<${Members} value=${value} path=${path} depth=${depth + 1} ...${shared} />`}
  </details>`;
}

// `toggleColumn` gets the path of a field whose button was pressed, and `columns` has those that are shown.
export const Tree = ({ tree, ...shared }) =>
  html`<div class="tree"><${Members} value=${tree} path="" depth=${0} ...${shared} /></div>`;
