// The one query for a topic's records. It comes from the address, and yields one list:
//
//   find        terms that the node searches for, from the newest record back
//   from, to    the range, as offsets or times. With `from` alone, the list begins there, oldest first
//   partition   one partition, or all
//   show        how many of the newest records, or 'start' for the oldest ones
//   follow      adds new records. The node's position `live` joins them to the list without a hole
//
// The list is a read, as in reads.js. Its data is a `list`, which grows by the responses of pages or of a search.
import { Failed, get } from './api.js';
import { listen } from './event_stream.js';
import { useEffect, useRef, useState } from './preact.js';
import { UNREAD, useRead, withStatus } from './reads.js';
import { exactOffsets } from './text.js';

export const CUT = 4096;
export const MANY = 10000;
const ENOUGH = 100;
const RESPONSE_MAX = 500;
const KEPT = 1000;
const DRAW_MS = 250;
const RECONNECT_MS = 2000;

export const idOf = (record) => `${record.partition}-${record.offset}`;

function pathOf(topic, kind, options) {
  const given = Object.entries(options).filter(([, value]) => value !== '' && value !== undefined);
  return `v1/topics/${encodeURIComponent(topic)}/${kind}?${new URLSearchParams(given)}`;
}

// The path of one record, or of the next one if that was deleted. Its bytes are base64 with the type BINARY.
export const recordPath = ({ topic, partition, offset }, options) =>
  pathOf(topic, 'records', { type: 'STRING', partition, from: offset, limit: 1, ...options });

export function recordIn([record], { partition, offset }) {
  if (String(record?.offset) === String(offset)) return record;
  throw new Failed({
    detail: `The record at offset ${offset} of partition ${partition} has been deleted, or never existed.`,
    status: 404,
  });
}

// A read of one record, or of nothing if `wanted` is null.
export function useRecord(wanted, options) {
  const read = useRead(wanted && recordPath(wanted, options), 0);
  try {
    return withStatus({ ...read, data: read.data && recordIn(read.data, wanted) });
  } catch (error) {
    return withStatus({ ...UNREAD, error });
  }
}

export function queryOf({ find = '', from = '', to = '', partition = '', show = '', follow = '' }) {
  const isSearch = find.trim() !== '' || to !== '';
  const newestFirst = isSearch || (from === '' && show !== 'start');
  const limit = newestFirst ? Number(show) || 50 : RESPONSE_MAX;
  // New records appear at the top, which is their place only among the newest.
  return {
    find: find.trim(),
    from,
    to,
    partition,
    limit,
    isSearch,
    newestFirst,
    follows: follow !== '' && newestFirst && to === '',
  };
}

// `next` continues the list, and is null at its end. `dropped` counts the records that a followed list had no room for.
const EMPTY = { records: [], unavailable: [], gaps: [], dropped: 0, searched: 0, undecoded: 0, backTo: null };

// Whether a search has read every record of its range in full, and the list has all its matches.
export const isComplete = (list) => list.next === null && list.undecoded + list.dropped + list.unavailable.length === 0;

const newestFirst = (a, b) => b.timestamp - a.timestamp;

function withPage(list, page) {
  const records = [...list.records, ...page.records];
  return {
    live: page.live,
    ...list,
    records,
    gaps: [...list.gaps, ...page.gaps],
    unavailable: page.unavailable,
    next: page.next,
    formats: page.formats,
  };
}

function withMatches(list, found) {
  return {
    live: found.live,
    ...list,
    records: [...list.records, ...found.records].sort(newestFirst),
    unavailable: [...list.unavailable, ...found.unavailable],
    next: found.more,
    searched: list.searched + found.searched,
    undecoded: list.undecoded + found.undecoded,
    example: list.example ?? found.undecoded_example,
    byIndex: list.byIndex || found.by_index,
    backTo: found.back_to ?? list.backTo,
  };
}

// Older pages would not follow a list whose end was dropped.
function withArrivals(list, arrivals, skipped, room) {
  const all = [...arrivals, ...list.records];
  const dropped = skipped + Math.max(0, all.length - room);
  return {
    ...list,
    records: all.slice(0, room),
    dropped: list.dropped + dropped,
    next: dropped > 0 ? null : list.next,
  };
}

// Reads one page, or searches until `wanted` more records are found. `take` gets a function that extends the list.
async function readOn(topic, query, cursor, wanted, options, take) {
  const { find, from, to, partition, limit } = query;
  if (!query.isSearch) {
    const start = query.newestFirst ? -limit : from || 'start';
    const page = await get(
      pathOf(topic, 'records', { type: 'STRING', from: start, partition, cut: CUT, limit, page: cursor ?? 'first' }),
      options,
    );
    return take((list) => withPage(list, page));
  }
  for (let more = cursor, left = wanted; more !== null && left > 0;) {
    const found = await get(
      pathOf(topic, 'search', { find, from, until: to, partition, more, limit: Math.min(wanted, RESPONSE_MAX) }),
      options,
    );
    take((list) => withMatches(list, found));
    more = found.more;
    left -= found.records.length;
  }
}

// Streams the records after `live` into the list, until the returned function is called. A hidden page keeps no
// connection, and a failed one is opened again. Both resume after the last event. `report` gets each error, and null
// once the stream is open.
function follow(topic, { find, partition, limit }, live, take, report) {
  const path = pathOf(topic, 'records', {
    type: 'STRING',
    cut: CUT,
    partition,
    find,
    ...(live ? { after: live } : { from: 'end' }),
  });
  const room = Math.max(KEPT, limit);
  const cursor = {};
  let waiting = [];
  let running = null;
  let retry;
  const draw = () => {
    if (waiting.length === 0) return;
    const arrivals = waiting.slice(-room).reverse().map(exactOffsets).sort(newestFirst);
    const skipped = waiting.length - arrivals.length;
    waiting = [];
    take((list) => withArrivals(list, arrivals, skipped, room));
  };
  const seen = (name, data) => {
    if (name === '') waiting.push(data);
    if (name === 'open') report(null);
    if (name === 'gap') take((list) => ({ ...list, gaps: [...list.gaps, JSON.parse(data)] }));
  };
  const disconnect = () => {
    clearTimeout(retry);
    running?.abort();
  };
  const connect = () => {
    disconnect();
    if (document.hidden) return;
    running = new AbortController();
    const { signal } = running;
    listen(path, seen, signal, cursor).catch((error) => {
      if (signal.aborted) return;
      report(error);
      if (!error.isRefusal) retry = setTimeout(connect, RECONNECT_MS);
    });
  };
  const timer = setInterval(draw, DRAW_MS);
  document.addEventListener('visibilitychange', connect);
  connect();
  return () => {
    disconnect();
    clearInterval(timer);
    document.removeEventListener('visibilitychange', connect);
  };
}

// The read of a query. `rerun` begins it again, `more` continues it, and `stop` pauses a search.
export function useRecords(topic, query) {
  const [runs, setRuns] = useState(0);
  const [state, setState] = useState(UNREAD);
  const [streamError, setStreamError] = useState(null);
  const running = useRef(null);
  const asked = JSON.stringify([topic, { ...query, follows: false }]);
  const run = `${runs} ${asked}`;
  const read = state.asked === asked ? state : { ...UNREAD, busy: true };

  const stop = () => {
    running.current?.abort();
    setState((last) => ({ ...last, busy: false }));
  };
  // Until the first response of a new run, the list of the last one stays if its query was the same.
  const load = async (cursor, wanted = ENOUGH) => {
    running.current?.abort();
    running.current = new AbortController();
    const { signal } = running.current;
    const update = (change) => !signal.aborted && setState((last) => ({ ...last, ...change(last) }));
    const fail = (error) => update(() => ({ error }));
    const take = (extend) =>
      update((last) => ({ data: extend(last.run === run ? last.data : EMPTY), run, error: null, at: Date.now() }));
    update((last) => ({ ...(last.asked === asked ? { error: null } : { ...UNREAD, run: null }), asked, busy: true }));
    await readOn(topic, query, cursor, wanted, { signal, onLate: fail }, take).catch(fail);
    update(() => ({ busy: false }));
  };
  useEffect(() => {
    load();
    return () => running.current.abort();
  }, [run]);

  const isFollowing = query.follows && read.run === run;
  useEffect(() => {
    setStreamError(null);
    if (!isFollowing) return undefined;
    const take = (extend) =>
      setState((last) => (last.run === run ? { ...last, data: extend(last.data), at: Date.now() } : last));
    // Without a position, new records could not be joined to the list, so that begins with them.
    if (!read.data.live) take((list) => ({ ...list, records: [], next: null, dropped: list.records.length }));
    return follow(topic, query, read.data.live, take, setStreamError);
  }, [isFollowing, run]);

  return {
    ...withStatus({ ...read, error: read.error ?? streamError }),
    rerun: () => setRuns((count) => count + 1),
    more: (wanted) => load(read.run === run ? read.data.next : undefined, wanted),
    stop,
  };
}
