// Reads a stream of server-sent events.
import { Failed, begin, withDeadline } from './api.js';

function parseEvent(text) {
  const event = { name: '', data: null, id: null };
  for (const line of text.split(/\r?\n/)) {
    if (line.startsWith('data:'))
      event.data = (event.data === null ? '' : `${event.data}\n`) + line.slice(5).trimStart();
    else if (line.startsWith('event:')) event.name = line.slice(6).trimStart();
    else if (line.startsWith('id:')) event.id = line.slice(3).trimStart();
  }
  return event;
}

// Server-sent events, by fetch, since EventSource can send no login. `seen` gets each event's name and data, and first
// the name 'open'. `cursor.id` is that of the last event. The next call with the same `cursor` resumes after it.
// The node sends a comment every 15 s, so a stream that is silent until the deadline has failed.
export const listen = (path, seen, signal, cursor) =>
  withDeadline({ signal }, async (either, extend) => {
    const response = await begin(path, either, { accept: 'text/event-stream', after: cursor.id });
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    seen('open');
    let rest = '';
    for (;;) {
      const { done, value } = await reader.read();
      if (done) throw new Failed({ detail: 'The node has ended the stream.', status: 0 });
      extend();
      const events = (rest + value).split(/\r?\n\r?\n/);
      rest = events.pop();
      for (const { name, data, id } of events.map(parseEvent)) {
        if (name === 'error') throw new Failed({ status: 0, ...JSON.parse(data) });
        if (id !== null) cursor.id = id;
        if (data !== null) seen(name, data);
      }
    }
  });
