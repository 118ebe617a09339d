// The one way in which the console reads. A read has one of four statuses:
//
//   loading    It has neither a response nor an error.
//   current    Its last request has succeeded. Only such a read may say that there is nothing.
//   outdated   Its last request has failed or is late, and `data` is an earlier response, of the time `at`.
//   failed     It has no data. A refusal, such as a 404, also discards the earlier response.
//
// A sentence that says that there is nothing has the class `empty` or `none`, which an outdated part hides.
import { LATE_MS, get } from './api.js';
import { html, useEffect, useRef, useState } from './preact.js';
import { clock } from './text.js';

const POLL_MS = 2000;
export const SLOW_POLL_MS = 10000;
const PAUSE_PER_RESPONSE_TIME = 4;
const PAUSE_MS_MAX = 10000;
const WAKING_MS = 1000;

export const UNREAD = { data: null, error: null, at: null };

export const withError = (read, error) => ({ ...(error.isRefusal ? UNREAD : read), error });

// Adds the `status`, and `current`, which is the data only while that is current.
export function withStatus(read) {
  const status = read.data === null ? (read.error ? 'failed' : 'loading') : read.error ? 'outdated' : 'current';
  return { ...read, status, current: status === 'current' ? read.data : null };
}

// The response to a GET, repeated after `every` milliseconds while the page is visible. With 0, only a request that
// was not answered is repeated. Without a path, nothing is read.
// A slow request is repeated less often, so that an open console does not keep the node of a large cluster busy.
export function useRead(path, every = POLL_MS) {
  const [state, setState] = useState(UNREAD);
  const refresh = useRef(() => {});
  useEffect(() => {
    if (!path) return undefined;
    let timer;
    let running = null;
    let answeredAt = null;
    const fail = (error) => setState((last) => ({ ...withError(last.path === path ? last : UNREAD, error), path }));
    const stop = () => {
      clearTimeout(timer);
      running?.abort();
    };
    const poll = async () => {
      stop();
      if (document.hidden) return;
      running = new AbortController();
      const { signal } = running;
      const began = Date.now();
      // After the page was hidden or the computer has slept, the data is old already.
      const isOld = every > 0 && answeredAt !== null && began - answeredAt > every + PAUSE_MS_MAX + LATE_MS;
      let pause = every;
      try {
        const data = await get(path, { signal, onLate: fail, lateMs: isOld ? WAKING_MS : LATE_MS });
        if (signal.aborted) return;
        answeredAt = Date.now();
        setState({ path, data, error: null, at: answeredAt });
      } catch (error) {
        if (signal.aborted) return;
        fail(error);
        if (error.status === 401) return void dispatchEvent(new Event('login'));
        if (!error.isRefusal) pause = Math.min(every || SLOW_POLL_MS, SLOW_POLL_MS);
      }
      if (pause)
        timer = setTimeout(
          poll,
          Math.max(pause, Math.min(PAUSE_MS_MAX, PAUSE_PER_RESPONSE_TIME * (Date.now() - began))),
        );
    };
    const wake = () => (every > 0 || answeredAt === null) && poll();
    refresh.current = poll;
    poll();
    document.addEventListener('visibilitychange', wake);
    return () => {
      stop();
      refresh.current = () => {};
      document.removeEventListener('visibilitychange', wake);
    };
  }, [path, every]);
  return { ...withStatus(state.path === path ? state : UNREAD), refresh: () => refresh.current() };
}

// Why the user may not do something, such as 'delete' with 'topic:orders'. It is '' if it may, and null until the node
// has responded. If this check fails, the request itself decides. A resource without a name stands for any of its type.
export function useRefusal(operation, resource) {
  const any = resource !== 'cluster' && !resource.includes(':');
  const { data, error } = useRead(
    `v1/session?operation=${operation}&resource=${encodeURIComponent(resource)}${any ? '&any=true' : ''}`,
    SLOW_POLL_MS,
  );
  if (data === null) return error ? '' : null;
  return data.mode !== 'on' || data.allowed ? '' : `You may not ${operation} ${any ? `any ${resource}` : resource}`;
}

// Says that a list is empty. The nodes leave out what the user may not see, so its children, which say that there is
// nothing at all, are only for a user who may see all topics and groups.
export function Nothing({ noun, children }) {
  const refusals = [useRefusal('describe', 'topic:*'), useRefusal('describe', 'group:*')];
  if (refusals.includes(null)) return null;
  return refusals.some(Boolean)
    ? html`<p class="empty">There are no ${noun} among those that you may see.</p>`
    : children;
}

export const Problem = ({ error }) =>
  error && html`<p class="note bad" role="alert">${error.message} <span class="soft">${error.hint}</span></p>`;

// What a read has to say about itself, unless it is current.
export function ReadStatus({ of: { status, error, at } }) {
  if (status === 'loading') return html`<p class="loading">Loading ...</p>`;
  if (status === 'failed') return html`<${Problem} error=${error} />`;
  return (
    status === 'outdated' &&
    html`<p class="note bad late" role="alert">
      <strong>Out of date since ${clock(at)}.</strong> ${error.message} <span class="soft">${error.hint}</span>
    </p>`
  );
}

// The class of an element that shows the data of a read.
export const classOf = (read) => (read.status === 'outdated' ? 'outdated' : '');

// The part of a screen that depends on a read. Its child is a function of the data.
export const Loaded = ({ of, children }) =>
  html`<${ReadStatus} of=${of} /> ${of.data !== null && html`<div class=${classOf(of)}>${children(of.data)}</div>`}`;
