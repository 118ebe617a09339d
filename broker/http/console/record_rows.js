// The table of records. Of a long list, only the visible rows are rendered.
import { fieldOf, treeOf } from './json_tree.js';
import { html, useEffect, useMemo, useRef, useState } from './preact.js';
import { idOf } from './record_query.js';
import { date, schemaName, shown, time } from './record_text.js';

const ROW = 24;
const BEYOND = 8;
const TEXT_MAX = 500;

// A phone has no room for this year's number, or for milliseconds.
function When({ ms }) {
  if (Number.isNaN(new Date(ms).getTime())) return ms;
  const [, year, day] = /^(.*-)(\d+-\d+)$/.exec(date(ms));
  const [seconds, fraction] = time(ms).split(/(?=\.\d+$)/);
  return html`<span class=${date(Date.now()).startsWith(year) ? 'small' : ''}>${year}</span>${day} ${seconds}<span
      class="small"
    >
      ${fraction}
    </span>`;
}

// A key or value that the topic's consumers cannot decode must not look like the others.
const Fault = ({ schema }) =>
  (schema === null || schema?.error) &&
  html`<span class=${schema?.guid ? 'soft' : 'bad'}>
      ${schema?.guid ? 'schema in a header' : schema ? 'undecodable' : 'no schema'} </span
    >${' '}`;

function Fields({ part, columns }) {
  const tree = useMemo(() => treeOf(part), [part]);
  return columns.map((path) => {
    const { kind = '', text = '' } = fieldOf(part, tree, path) ?? {};
    return html`<td key=${path} class=${`mono field ${kind}`} title=${text.slice(0, TEXT_MAX)}>
      ${text.slice(0, TEXT_MAX)}
    </td>`;
  });
}

function Row({ record, index, isSelected, hasSchemas, columns, open }) {
  const key = (shown(record.key) ?? '–').slice(0, TEXT_MAX);
  const schema = record.value_schema?.id && record.value_schema;
  return html`<tr
    class=${isSelected ? 'row selected' : 'row'}
    aria-rowindex=${index + 2}
    onClick=${() => getSelection().isCollapsed && open(record)}
  >
    <td class="mono">
      <button
        class="plain"
        aria-current=${isSelected}
        onClick=${() => open(record)}
        title=${new Date(record.timestamp).toJSON()}
      >
        <${When} ms=${record.timestamp} />
      </button>
    </td>
    <td class="number small">${record.partition}</td>
    <td class="number small">${record.offset}</td>
    ${
      hasSchemas &&
      html`<td class="small soft mono" title=${schema && schemaName(schema)}>${schema && `id ${schema.id}`}</td>`
    }
    <td class="mono key" title=${key}><${Fault} schema=${record.key_schema} />${key}</td>
    ${columns.length > 0 && html`<${Fields} part=${record.value} columns=${columns} />`}
    <td class="data">
      <${Fault} schema=${record.value_schema} />${(shown(record.value) ?? 'tombstone').slice(0, TEXT_MAX)}
    </td>
  </tr>`;
}

// `selected` is the index of the open record, or -1. `columns` are the paths of the fields that have a column.
export function RecordRows({ records, selected, open, columns, toggleColumn }) {
  const table = useRef(null);
  const [first, setFirst] = useState(0);
  const row = useRef(ROW);
  useEffect(() => {
    const measure = () => {
      row.current = table.current.querySelector('tr.row')?.offsetHeight || ROW;
      const above = -table.current.getBoundingClientRect().top / row.current;
      setFirst(Math.max(0, Math.floor(above / BEYOND - 1) * BEYOND));
    };
    addEventListener('scroll', measure, { passive: true });
    addEventListener('resize', measure);
    return () => {
      removeEventListener('scroll', measure);
      removeEventListener('resize', measure);
    };
  }, []);
  useEffect(() => {
    if (selected < 0) return;
    const top = table.current.getBoundingClientRect().top + (selected + 1) * row.current;
    if (top < 2 * row.current || top > innerHeight - 3 * row.current) scrollBy(0, top - innerHeight / 2);
  }, [records[selected] && idOf(records[selected])]); // a followed list moves the record, which must not scroll
  const begin = Math.min(first, Math.max(0, records.length - BEYOND));
  const end = Math.min(records.length, begin + Math.ceil(innerHeight / row.current) + 2 * BEYOND);
  const hasSchemas = records.some((record) => record.value_schema?.id);
  const gap = (count) =>
    count > 0 &&
    html`<tr aria-hidden="true" key=${`gap ${count === begin}`}>
      <td colspan=${(hasSchemas ? 6 : 5) + columns.length} style=${{ height: `${count * row.current}px` }}></td>
    </tr>`;
  return html`<table class="records" ref=${table} aria-rowcount=${records.length + 1}>
    <thead>
      <tr>
        <th>Time</th>
        <th class="number small">Partition</th>
        <th class="number small">Offset</th>
        ${hasSchemas && html`<th class="small">Schema</th>`}
        <th>Key</th>
        ${columns.map(
          (path) =>
            html`<th key=${path} class="field">
              ${path.replaceAll(/%2[ce5]/g, decodeURIComponent)}
              <button aria-label=${`Remove the column ${path}`} onClick=${() => toggleColumn(path)}>×</button>
            </th>`,
        )}
        <th>Value</th>
      </tr>
    </thead>
    <tbody>
      ${gap(begin)}
      ${records
        .slice(begin, end)
        .map(
          (record, at) =>
            html`<${Row}
              key=${idOf(record)}
              record=${record}
              index=${begin + at}
              isSelected=${begin + at === selected}
              hasSchemas=${hasSchemas}
              columns=${columns}
              open=${open}
            />`,
        )}
      ${gap(records.length - end)}
    </tbody>
  </table>`;
}
