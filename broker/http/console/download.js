// Saves the listed records as a file. Those that the list has truncated are read again in full.
import { get } from './api.js';
import { Choice, Form } from './form.js';
import { html, useEffect, useRef, useState } from './preact.js';
import { Problem } from './reads.js';
import { FORMATS } from './record_files.js';
import { Omissions } from './record_notes.js';
import { isComplete, recordIn, recordPath } from './record_query.js';
import { bytes, counted, whole } from './text.js';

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

function Coverage({ list, asked }) {
  const scope = `${asked.from || asked.to ? 'the range in ' : ''}${
    asked.partition === '' ? 'the topic' : `partition ${asked.partition}`
  }`;
  if (!asked.isSearch) return html`<p class="note">These are only the records on the page.</p>`;
  if (!isComplete(list))
    return html`<p class="note">
      The search is not complete: it read ${counted(list.searched)} of ${scope}. Others may match too.
    </p>`;
  return html`<p>
    The search is complete: it ${list.byIndex ? 'used the key index' : `read all ${counted(list.searched)}`} of
    ${scope}.
  </p>`;
}

// `list` is the result of the query `asked`.
export function Download({ topic, list, asked, close }) {
  const { records } = list;
  const [format, setFormat] = useState('jsonl');
  const [progress, setProgress] = useState(null);
  const stop = useRef(new AbortController());
  useEffect(() => () => stop.current.abort(), []);
  const size = records.reduce((sum, record) => sum + sizeOf(record), 0);
  const readInFull = async (record) => recordIn(await get(recordPath(record), { signal: stop.current.signal }), record);
  const save = async () => {
    const { type, head, line } = FORMATS[format];
    const lines = [];
    for (const record of inLogOrder(records)) {
      if (isCut(record)) setProgress(lines.length);
      lines.push(line(isCut(record) ? await readInFull(record) : record));
    }
    const name = `${topic}-${lines.length}-records${asked.isSearch && isComplete(list) ? '' : '-partial'}.${format}`;
    saveFile(new Blob([head, ...lines], { type }), name);
    return name;
  };
  const tooLarge = size > BYTES_MAX && {
    message: `These records have ${bytes(size)}, and the limit is ${bytes(BYTES_MAX)}.`,
    hint: 'Narrow the search, or use ottla consume.',
  };
  return html`<${Form}
    title=${`Download ${counted(records.length)}`}
    action="Save"
    repeatable
    disabled=${Boolean(tooLarge)}
    close=${close}
    run=${() => save().finally(() => setProgress(null))}
    result=${(name) => html`<p class="good wrap">Saved ${counted(records.length)} as ${name}</p>`}
  >
    <${Coverage} list=${list} asked=${asked} /> <${Omissions} list=${list} /> <${Problem} error=${tooLarge} />
    <${Choice}
      name="Format"
      value=${format}
      set=${setFormat}
      of=${Object.fromEntries(Object.entries(FORMATS).map(([key, { name }]) => [key, name]))}
    />
    <p class="soft">
      ${
        format === 'csv'
          ? "Binary data is base64. Text that a spreadsheet would run as a formula gets a leading '."
          : 'Numbers keep their digits, and binary data is base64.'
      }
    </p>
    ${
      progress !== null &&
      html`<p class="soft">Reading record ${whole(progress + 1)} of ${whole(records.length)} ...</p>`
    }
  <//>`;
}
