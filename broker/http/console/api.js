// Requests to the node that serves this page. Numbers of records are never parsed here: they could be rounded.
import { exactOffsets } from './text.js';
const base = new URL('.', location.href.split('#')[0]).href;
let token = sessionStorage.getItem('token');

// A request without a response has the status 0.
export class Failed extends Error {
  constructor(problem) {
    super(problem.detail || problem.title || problem.message || 'The request failed.');
    this.status = problem.status;
    this.code = problem.code;
    this.hint = problem.hint || '';
  }

  // Whether the node has refused the request. Any other failure says nothing about what was asked for.
  get isRefusal() {
    return this.status >= 400 && this.status < 500 && this.status !== 429;
  }
}

// A read counts as failed after LATE_MS, but its response is still taken until the deadline, since a node may need
// that long to find out that another one is down.
export const LATE_MS = 10000;
const DEADLINE_MS = 45000;

const unanswered = (method = 'GET') =>
  new Failed({
    detail: 'This node does not answer.',
    hint:
      method === 'GET'
        ? 'It may be waiting for other nodes. If the overview does not load either, open the console of another node.'
        : 'It may still have made the change. Check that before you send it again.',
    status: 0,
  });

export const hasLogin = () => token !== null;

const basic = (user, password) =>
  'Basic ' + btoa(String.fromCharCode(...new TextEncoder().encode(`${user}:${password}`)));

// The password is sent once. Only the token in the response is kept.
export async function logIn(user, password) {
  const response = await request('v1/session', { method: 'POST', authorization: basic(user, password) });
  logOut();
  ({ token } = JSON.parse(response.body));
  sessionStorage.setItem('token', token);
}

export async function changeOwnPassword(user, old, password) {
  await request(`v1/users/${encodeURIComponent(user)}`, {
    method: 'PATCH',
    body: JSON.stringify({ password }),
    authorization: basic(user, old),
  });
  await logIn(user, password); // the old token has ended with the old password
}

export function logOut() {
  token = null;
  responses.clear();
  sessionStorage.removeItem('token');
}

// Calls `work` with a signal, which aborts with the caller's or at the deadline. `work` may call `extend` to restart
// that time. `onLate` gets an error as soon as the work is late.
export async function withDeadline({ method, signal, onLate, lateMs = LATE_MS }, work) {
  const expiry = new AbortController();
  const lateTimer = onLate && setTimeout(() => onLate(unanswered()), lateMs);
  let timer;
  const extend = () => {
    clearTimeout(timer);
    timer = setTimeout(() => expiry.abort(), DEADLINE_MS);
  };
  extend();
  try {
    return await work(signal ? AbortSignal.any([signal, expiry.signal]) : expiry.signal, extend);
  } catch (error) {
    throw error instanceof Failed || signal?.aborted ? error : unanswered(method);
  } finally {
    clearTimeout(timer);
    clearTimeout(lateTimer);
  }
}

export async function begin(
  path,
  signal,
  { method, body, accept, tag, after, authorization = token && `Bearer ${token}` },
) {
  const headers = { 'ottla-console': '1' }; // so that looking at records does not make the user a topic's reader
  if (tag) headers['if-none-match'] = tag;
  if (authorization) headers.authorization = authorization;
  if (body !== undefined) headers['content-type'] = 'application/json';
  if (accept) headers.accept = accept;
  if (after) headers['last-event-id'] = after;
  const response = await fetch(base + path, { method, body, headers, signal });
  if (!response.ok && response.status !== 304) {
    const problem = await response.json().catch(() => ({ detail: response.statusText }));
    throw new Failed({ ...problem, status: response.status });
  }
  return response;
}

// Returns the whole response. Its body is text, or with `as: 'blob'` a file.
export const request = (path, { as = 'text', ...options } = {}) =>
  withDeadline(options, async (signal) => {
    const response = await begin(path, signal, options);
    return { status: response.status, tag: response.headers.get('etag'), body: await response[as]() };
  });

// The last responses, cached by ETag.
const responses = new Map();
const RESPONSES = 20;

export async function get(path, options) {
  const before = responses.get(path);
  const { status, tag, body } = await request(path, { ...options, tag: before?.tag });
  if (status === 304) return before.data;
  const data = exactOffsets(body);
  responses.delete(path);
  if (tag) responses.set(path, { tag, data });
  if (responses.size > RESPONSES) responses.delete(responses.keys().next().value);
  return data;
}

export const send = async (method, path, body) =>
  JSON.parse((await request(path, { method, body: JSON.stringify(body) })).body);
