// The dialog that writes a new record, or an edited copy of a stored one.
import { request } from './api.js';
import { Form, shell } from './form.js';
import { html, useState } from './preact.js';
import { Problem, useRead } from './reads.js';
import { useRecord } from './record_query.js';
import { isJson, pretty, schemaName, shown } from './record_text.js';
import { exactOffsets } from './text.js';

const PARTS = ['key', 'value'];
const NO_SCHEMA = { encoded: false, has_plain: false, schemas: [] };
// A choice of format is one of these two, or the `choiceOf` a schema.
const PLAIN = 'plain';
const AUTOMATIC = 'automatic';
const choiceOf = (schema) => JSON.stringify({ schema_id: schema.id, message: schema.message });

const base64 = (text) => btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(''));

// The text of a key or value can be edited only if it is what is stored, or what its schema has decoded.
function isStoredAsText(part, stored) {
  if (!stored) return true;
  const bytes = Uint8Array.from(atob(stored.data), (character) => character.charCodeAt(0));
  return part.type === 'STRING' && part.data === new TextDecoder('utf-8', { ignoreBOM: true }).decode(bytes);
}

// A textarea reports every line break as LF. These tell which ones a text had before.
const hasOnlyCrlf = (text) => text.includes('\r\n') && !/[\r\n]/.test(text.replaceAll('\r\n', ''));
const losesLineBreaks = (text) => text.includes('\r') && !hasOnlyCrlf(text);
const withLineBreaksOf = (original, edited) => (hasOnlyCrlf(original) ? edited.replace(/\r?\n/g, '\r\n') : edited);

// The state of the key or of the value. `format` is that of the topic, and `stored` the bytes of the record `from`.
function usePart(name, format, from, stored) {
  const original = from ? (shown(from[name]) ?? '') : '';
  const first = name === 'value' ? pretty(original) : original;
  const label = from?.[`${name}_schema`];
  const inHeader = Boolean(label?.guid);
  const own = label && !label.error ? label : null;
  const schemas = [
    ...new Map([...format.schemas, ...(own ? [own] : [])].map((each) => [choiceOf(each), each])).values(),
  ];
  const [text, setText] = useState(first);
  const [chosen, setChoice] = useState(null);
  const isReadOnly = Boolean(stored) && (inHeader || (!own && !isStoredAsText(from[name], stored[name])));
  const asStored = own ? choiceOf(own) : PLAIN;
  const ofTopic =
    !format.encoded && (format.has_plain || !schemas.length)
      ? PLAIN
      : schemas.length === 1
        ? choiceOf(schemas[0])
        : AUTOMATIC;
  // A value that lacks the topic's schema is corrected. An unchanged key must keep its bytes to stay the same key.
  const keepsFormat = own || isReadOnly || (from && text === first && (name === 'key' || !from.value));
  const choice = chosen ?? (keepsFormat ? asStored : ofTopic);
  const hasChoice = !isReadOnly && (format.encoded || schemas.length > 0);
  const isUnchanged = Boolean(stored) && text === first && choice === asStored;

  // JSON is sent as it was typed, since a parser would round its numbers.
  const body = () => {
    if (isUnchanged) return JSON.stringify(stored[name]);
    if (name === 'key' ? text === '' : text.trim() === 'null') return 'null';
    const data = withLineBreaksOf(original, text);
    if (choice !== PLAIN) {
      // The node puts data of the type JSON on one line, and a JSON Schema stores its text.
      const asJson = name === 'value' && data.includes('\n') && isJson(data);
      const head = JSON.stringify({
        type: asJson ? 'JSON' : 'STRING',
        ...(choice === AUTOMATIC ? {} : JSON.parse(choice)),
      });
      return `${head.slice(0, -1)},"data":${asJson ? data : JSON.stringify(data)}}`;
    }
    if (hasChoice) return JSON.stringify({ type: 'BINARY', data: base64(data) });
    return name === 'value' && isJson(data)
      ? `{"type":"JSON","data":${data}}`
      : JSON.stringify({ type: 'STRING', data });
  };
  return {
    name,
    format,
    original,
    text,
    setText,
    schemas,
    choice,
    setChoice,
    hasChoice,
    isReadOnly,
    inHeader,
    isUnchanged,
    body,
  };
}

function Format({
  part: { name, format, original, text, schemas, choice, setChoice, hasChoice, isReadOnly, inHeader },
}) {
  if (isReadOnly)
    return html`<p class="soft">
      ${inHeader ? `The schema of the ${name} is named in a header` : `The ${name} is binary`}, so
      ${inHeader ? `the ${name}` : 'it'} is sent unchanged.
    </p>`;
  return html`${
    hasChoice &&
    html`<label>
      Schema of the ${name}<select
        value=${choice}
        onChange=${(event) => setChoice(event.target.value)}
        style=${{ width: '100%', minWidth: 0 }}
      >
        ${schemas.length !== 1 && html`<option value=${AUTOMATIC}>the one that it fits</option>`}
        ${schemas.map(
          (each) => html`<option key=${choiceOf(each)} value=${choiceOf(each)}>${schemaName(each)}</option>`,
        )}
        <option value=${PLAIN}>none: store the text as it is</option>
      </select>
    </label>`
  }
  ${
    choice === PLAIN &&
    format.encoded &&
    text !== '' &&
    html`<p class="warn">The ${name}s of this topic have a schema. Consumers that expect it cannot read this one.</p>`
  }
  ${
    choice === PLAIN &&
    losesLineBreaks(original) &&
    html`<p class="soft">If you edit the ${name}, all its line breaks become LF, including CR and CRLF.</p>`
  }`;
}

// A row is { name, text }, and for a header of the original also { stored, isReadOnly }. An edit removes `stored`.
const headerRows = (from, stored) =>
  stored.headers.map((header, at) => {
    const part = from.headers[at].value;
    const text = shown(part) ?? '';
    return {
      name: header.name,
      text,
      stored: header,
      isReadOnly: !isStoredAsText(part, header.value) || /[\r\n]/.test(header.name + text),
    };
  });

const headerOf = ({ name, text, stored }) => stored ?? { name, value: { type: 'STRING', data: text } };

function Headers({ rows, setRows }) {
  const edit = (row, change) =>
    setRows(rows.map((each) => (each === row ? { ...row, ...change, stored: null } : each)));
  // A form learns of edits by their input events, which buttons do not send.
  const replace = (next) => (event) => {
    event.target.dispatchEvent(new Event('input', { bubbles: true }));
    setRows(next);
  };
  return html`<div class="headers" role="group" aria-label="Headers">
    ${rows.map(
      (row, at) =>
        html`<div>
          <input
            aria-label=${`Name of header ${at + 1}`}
            placeholder="name"
            value=${row.name}
            readonly=${row.isReadOnly}
            onInput=${(event) => edit(row, { name: event.target.value })}
            required=${!row.stored}
          />
          <input
            aria-label=${`Text of header ${at + 1}`}
            placeholder=${row.stored?.value === null ? 'null' : 'value'}
            value=${row.text}
            readonly=${row.isReadOnly}
            onInput=${(event) => edit(row, { text: event.target.value })}
          />
          <button
            type="button"
            aria-label=${`Remove header ${at + 1}`}
            onClick=${replace(rows.filter((each) => each !== row))}
          >
            ×
          </button>
        </div>`,
    )} <button type="button" onClick=${replace([...rows, { name: '', text: '' }])}>Add header</button>
  </div>`;
}

// With `from`, whatever is not edited is sent byte for byte as it is stored. `formats` are read unless they are given.
// Without them, as for a user who may only write, the node chooses the schemas.
export function Produce({ topic, partitions, formats, from, close, done }) {
  const path = `v1/topics/${encodeURIComponent(topic)}/records`;
  const [partition, setPartition] = useState('');
  const [edited, setHeaders] = useState(null);
  const page = useRead(!formats && `${path}?type=STRING&from=-1&limit=1&cut=1&page=first`, 0);
  const original = useRecord(from, { type: 'BINARY' });
  const stored = original.data;
  const [key, value] = PARTS.map((name) =>
    usePart(name, (formats ?? page.data?.formats)?.[name] ?? NO_SCHEMA, from, stored),
  );
  const headers = edited ?? (stored ? headerRows(from, stored) : []);
  const isLoading = Boolean(from) && !stored;
  // Producers hash keys in different ways, so only the original's partition keeps the order of its key.
  const target = partition === '' && key.isUnchanged ? from.partition : partition;
  const run = async () => {
    const place = target === '' ? '"partitioner":"sampled"' : `"partition_id":${target}`;
    const body = `{"value":${value.body()},"key":${key.body()},"headers":${JSON.stringify(headers.map(headerOf))},${place}}`;
    return exactOffsets((await request(`${path}?create=false`, { method: 'POST', body })).body);
  };
  const isPlain = value.choice === PLAIN;
  // The command takes only text for the key and the headers.
  const isBinary = key.isReadOnly || headers.some((row) => row.isReadOnly || row.stored?.value === null);
  const options = [
    target !== '' && `-p ${target}`,
    key.text && `--key ${shell(key.text)}`,
    ...headers.filter((row) => row.name).map((row) => `-H ${shell(`${row.name}=${row.text}`)}`),
    value.hasChoice && (isPlain ? '--raw' : '--schema'),
  ];
  return html`<${Form}
    title=${`Produce to ${topic}`}
    action="Send"
    again="Send again"
    stays
    disabled=${isLoading || (!formats && page.status === 'loading')}
    close=${close}
    done=${done}
    run=${run}
    command=${!isBinary && ["echo '...' | ottla produce", topic, ...options.filter(Boolean)].join(' ')}
    result=${([sent]) => html`<p class="good">Sent: partition ${sent.partition}, offset ${sent.offset}</p>`}
  >
    <${Problem} error=${original.error} />
    <label>
      Key (empty: none)<${/[\r\n]/.test(key.original) ? 'textarea' : 'input'}
        value=${key.text}
        readOnly=${isLoading || key.isReadOnly}
        onInput=${(event) => key.setText(event.target.value)}
        autocomplete="off"
      />
    </label>
    <${Format} part=${key} />
    <label>
      Value (${!isPlain || isJson(value.text) ? 'JSON' : 'text'})<textarea
        value=${value.text}
        readonly=${isLoading || value.isReadOnly}
        onInput=${(event) => value.setText(event.target.value)}
        spellcheck=${false}
      />
    </label>
    <${Format} part=${value} />
    ${
      value.text.trim() === 'null' &&
      !value.isUnchanged &&
      html`<p class="soft">null is sent as a tombstone, which deletes its key in a compacted topic.</p>`
    }
    ${value.isUnchanged && !stored.value && html`<p class="soft">Without a value, a tombstone is sent again.</p>`}
    ${!isLoading && html`<${Headers} rows=${headers} setRows=${setHeaders} />`}
    <label>
      Partition<select value=${partition} onChange=${(event) => setPartition(event.target.value)}>
        <option value="">${key.isUnchanged ? `${from.partition}, as the original` : 'by key'}</option>
        ${Array.from(
          { length: partitions },
          (_, number) => html`<option key=${number} value=${number}>${number}</option>`,
        )}
      </select>
    </label>
  <//>`;
}
