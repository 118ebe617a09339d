// Reads a topic's records in pages, which the node merges by time.
import { html, useEffect, useRef, useState } from './parts.js';
import { request } from './api.js';
import { counted, exactOffsets } from './text.js';

export const CUT = 4096;
// A node reads at most 8 KB of a request's first line.
const CURSOR_MAX = 7500;
const NAMED_MAX = 20;

export const recordsPath = (topic, from, partition, more = `&cut=${CUT}`, type = 'STRING') =>
  `v1/topics/${encodeURIComponent(topic)}/records?type=${type}&from=${encodeURIComponent(from)}${
    partition === '' ? '' : `&partition=${partition}`
  }${more}`;

const read = async (path, signal) => exactOffsets(await (await request(path, { signal })).text());

// Reads a listed record again, with its bytes as base64 (BINARY) or as the list shows them (STRING).
export async function readAgain({ topic, partition, offset }, type) {
  const [record] = await read(recordsPath(topic, offset, partition, '&limit=1', type));
  if (String(record?.offset) !== String(offset)) throw new Error(`The record at offset ${offset} has been deleted.`);
  return record;
}

// The pages so far as one page, or null while the first is loading. `more` appends the next one.
// Another value of `refreshes` begins again.
export function useRecordPages(topic, start, partition, limit, refreshes) {
  const [page, setPage] = useState(null);
  const [error, setError] = useState(null);
  const [busy, setBusy] = useState(false);
  const running = useRef(null);
  const load = async (cursor) => {
    running.current?.abort();
    const mine = new AbortController();
    running.current = mine;
    setBusy(true);
    try {
      const found = await read(
        recordsPath(topic, start, partition, `&cut=${CUT}&limit=${limit}&page=${cursor ?? 'first'}`),
        mine.signal,
      );
      setPage((last) =>
        cursor
          ? { ...found, records: [...last.records, ...found.records], gaps: [...last.gaps, ...found.gaps] }
          : found,
      );
      setError(null);
    } catch (failed) {
      if (mine.signal.aborted) return;
      if (!cursor) setPage(null); // its records and its cursor belong to another choice
      setError(failed);
    }
    setBusy(false);
  };
  useEffect(() => {
    load(null);
    return () => running.current.abort();
  }, [topic, start, partition, limit, refreshes]);
  return { page, setPage, error, setError, busy, more: () => load(page.next) };
}

const named = (partitions) =>
  `${partitions.length === 1 ? 'partition' : 'partitions'} ${partitions.slice(0, NAMED_MAX).join(', ')}${
    partitions.length > NAMED_MAX ? ` and ${partitions.length - NAMED_MAX} more` : ''
  }`;

// What the pages lack.
export function Missing({ page }) {
  const deleted = page.gaps.reduce((sum, gap) => sum + gap.to - gap.from, 0);
  return html`${
    page.unavailable.length > 0 &&
    html`<p class="note bad wrap" role="alert">
      The records of ${named(page.unavailable.map((each) => each.partition))} are missing:
      ${page.unavailable[0].problem}
    </p>`
  }
  ${
    deleted > 0 &&
    html`<p class="note wrap">
      ${counted(deleted, 'offset')} of ${named([...new Set(page.gaps.map((gap) => gap.partition))])} had already been
      deleted.
    </p>`
  }`;
}

export function NextPage({ pages: { page, busy, more }, newestFirst }) {
  if (!page.next) return null;
  if (page.next.length > CURSOR_MAX)
    return 'There are more. This topic has too many partitions for further pages: choose one partition.';
  return html`<button type="button" disabled=${busy} onClick=${more}>
    ${newestFirst ? 'Show older records' : 'Show later records'}
  </button>`;
}
