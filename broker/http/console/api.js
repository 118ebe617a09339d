// Requests to the node that serves this page. Numbers of records are never parsed here: they could be rounded.
const base = new URL('.', location.href.split('#')[0]).href;
let token = sessionStorage.getItem('token');

export class Failed extends Error {
  constructor(problem) {
    super(problem.detail || problem.title || problem.message || 'The request failed.');
    this.status = problem.status;
    this.code = problem.code;
    this.hint = problem.hint || '';
  }
}

export const hasLogin = () => token !== null;

const basic = (user, password) =>
  'Basic ' + btoa(String.fromCharCode(...new TextEncoder().encode(`${user}:${password}`)));

// The password is sent once. Only the token in the response is kept.
export async function logIn(user, password) {
  const response = await request('v1/session', { method: 'POST', authorization: basic(user, password) });
  logOut();
  ({ token } = await response.json());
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

export async function request(
  path,
  { method = 'GET', body, signal, accept, tag, after, authorization = token && `Bearer ${token}` } = {},
) {
  const headers = { 'ottla-console': '1' }; // so that looking at records does not make the user a topic's reader
  if (tag) headers['if-none-match'] = tag;
  if (authorization) headers.authorization = authorization;
  if (body !== undefined) headers['content-type'] = 'application/json';
  if (accept) headers.accept = accept;
  if (after) headers['last-event-id'] = after;
  let response;
  try {
    response = await fetch(base + path, { method, body, headers, signal });
  } catch (error) {
    if (error.name === 'AbortError') throw error;
    throw new Failed({ detail: 'This node does not answer.', hint: 'Open the console of another node.', status: 0 });
  }
  if (!response.ok && response.status !== 304) {
    const problem = await response.json().catch(() => ({ detail: response.statusText }));
    throw new Failed({ ...problem, status: response.status });
  }
  return response;
}

// The last responses, cached by ETag.
const responses = new Map();
const RESPONSES = 20;

export async function get(path) {
  const before = responses.get(path);
  const response = await request(path, { tag: before?.tag });
  if (response.status === 304) return before.data;
  const data = await response.json();
  const tag = response.headers.get('etag');
  responses.delete(path);
  if (tag) responses.set(path, { tag, data });
  if (responses.size > RESPONSES) responses.delete(responses.keys().next().value);
  return data;
}

export const send = async (method, path, body) =>
  (await request(path, { method, body: body === undefined ? undefined : JSON.stringify(body) })).json();

// Server-sent events, by fetch, since EventSource can send no login. `seen` gets each event's name and data.
// `cursor.id` is that of the last event. The next call with the same `cursor` resumes after it.
export async function listen(path, seen, signal, cursor = {}) {
  const response = await request(path, { accept: 'text/event-stream', signal, after: cursor.id });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  for (;;) {
    const { done, value } = await reader.read();
    if (done) throw new Failed({ detail: 'The node has ended the stream.', status: 0 });
    const events = (rest + value).split(/\r?\n\r?\n/);
    rest = events.pop();
    for (const event of events) {
      let name = '';
      let data = null;
      for (const line of event.split(/\r?\n/)) {
        if (line.startsWith('data:')) data = (data === null ? '' : data + '\n') + line.slice(5).trimStart();
        else if (line.startsWith('event:')) name = line.slice(6).trimStart();
        else if (line.startsWith('id:')) cursor.id = line.slice(3).trimStart();
      }
      if (name === 'error') throw new Failed({ ...JSON.parse(data), status: 0 });
      if (data !== null) seen(name, data);
    }
  }
}
