// Saves the listed records as a file. Those that the list has truncated are read again in full.
import { Dialog, Problem, html, useEffect, useRef, useState } from './parts.js';
import { Failed, request } from './api.js';
import { FORMATS } from './record_files.js';
import { Undecoded, isComplete } from './search.js';
import { bytes, counted, exactOffsets, whole } from './text.js';

const BYTES_MAX = 200e6;

const partsOf = (record) => [record.key, record.value, ...record.headers.map((header) => header.value)];
export const isCut = (record) => partsOf(record).some((part) => part?.size);
const sizeOf = (record) => partsOf(record).reduce((sum, part) => sum + (part?.size ?? part?.data.length ?? 0), 0);

// By partition and offset, so that writing the file to a topic keeps the order of each key. Large offsets are strings.
const inLogOrder = (records) =>
  [...records].sort((a, b) => a.partition - b.partition || Number(BigInt(a.offset) - BigInt(b.offset)));

export function saveFile(blob, name) {
  const link = Object.assign(document.createElement('a'), { href: URL.createObjectURL(blob), download: name });
  link.click();
  URL.revokeObjectURL(link.href);
}

async function readInFull({ topic, partition, offset }, signal) {
  const query = new URLSearchParams({ type: 'STRING', partition, from: offset, limit: 1 });
  const [record] = exactOffsets(
    await (await request(`v1/topics/${encodeURIComponent(topic)}/records?${query}`, { signal })).text(),
  );
  if (record?.offset !== offset)
    throw new Failed({
      detail: `The record at offset ${offset} of partition ${partition} has been deleted.`,
      hint: 'Nothing was saved. Search again.',
    });
  return record;
}

function Coverage({ search, find, partition }) {
  const scope = partition === '' ? 'the topic' : `partition ${partition}`;
  if (isComplete(search) && search.byIndex)
    return html`<p>The search is complete: it used the key index of ${scope}.</p>`;
  if (isComplete(search))
    return html`<p>The search is complete: it read all ${counted(search.searched)} of ${scope}.</p>`;
  if (search?.more === null) return html`<p>The search read all ${counted(search.searched)} of ${scope}.</p>`;
  if (search)
    return html`<p class="note">
      The search is not complete: it read the newest ${counted(search.searched)} of ${scope}. Older records may match
      too.
    </p>`;
  return html`<p class="note">
    ${
      find
        ? 'The search is not complete: it covers only the records on the page.'
        : 'These are only the records on the page.'
    }
  </p>`;
}

// `search` is the state of a search of the whole topic, or null if the records are those of the page.
export function Download({ topic, records, search, find, partition, close }) {
  const [format, setFormat] = useState('jsonl');
  const [progress, setProgress] = useState(null);
  const [saved, setSaved] = useState(null);
  const [error, setError] = useState(null);
  const stop = useRef(new AbortController());
  useEffect(() => () => stop.current.abort(), []);
  const size = records.reduce((sum, record) => sum + sizeOf(record), 0);
  const submit = async (event) => {
    event.preventDefault();
    const { type, head, line } = FORMATS[format];
    const lines = [];
    setSaved(null);
    setError(null);
    try {
      for (const record of inLogOrder(records)) {
        if (isCut(record)) setProgress(lines.length);
        lines.push(line(isCut(record) ? await readInFull(record, stop.current.signal) : record));
      }
      const name = `${topic}-${lines.length}-records${isComplete(search) ? '' : '-partial'}.${format}`;
      saveFile(new Blob([head, ...lines], { type }), name);
      setSaved(name);
    } catch (failed) {
      if (failed.name !== 'AbortError') setError(failed);
    }
    setProgress(null);
  };
  return html`<${Dialog} title=${`Download ${counted(records.length)}`} close=${close}>
    <form class="download" onSubmit=${submit}>
      <${Coverage} search=${search} find=${find} partition=${partition} /> <${Undecoded} search=${search} />
      <${Problem}
        error=${
          size > BYTES_MAX
            ? {
                message: `These records have ${bytes(size)}, and the limit is ${bytes(BYTES_MAX)}.`,
                hint: 'Narrow the search, or use ottla consume.',
              }
            : error
        }
      />
      <label>
        Format<select value=${format} onChange=${(event) => setFormat(event.target.value)}>
          ${Object.entries(FORMATS).map(([key, { name }]) => html`<option key=${key} value=${key}>${name}</option>`)}
        </select>
      </label>
      <p class="soft">
        ${
          format === 'csv'
            ? "Binary data is base64. Text that a spreadsheet would run as a formula gets a leading '."
            : 'Numbers keep their digits, and binary data is base64.'
        }
      </p>
      <p role="status" class=${saved ? 'good wrap' : 'soft'}>
        ${
          saved
            ? `Saved ${counted(records.length)} as ${saved}`
            : progress !== null && `Reading record ${whole(progress + 1)} of ${whole(records.length)} ...`
        }
      </p>
      <menu>
        <button type="button" onClick=${close}>${progress === null ? 'Close' : 'Cancel'}</button>
        <button class="main" disabled=${progress !== null || size > BYTES_MAX}>Save</button>
      </menu>
    </form>
  <//>`;
}
