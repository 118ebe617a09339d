import { Stat, html, useMetrics } from './parts.js';
import { byteRate, bytes, countRate, rate } from './text.js';

// The traffic of the topic's clients. Without any in 15 minutes there is nothing to show.
export function TopicHistory({ topic }) {
  const before = useMetrics(`&topic=${encodeURIComponent(topic)}`);
  const mean = (points) => { const known = points.slice(-3).map((point) => point.value).filter((value) => value !== null); return known.length ? known.reduce((sum, value) => sum + value, 0) / known.length : null; };
  return before.bytes_in && html`<dl class="facts three"><${Stat} name="Bytes in" value=${rate(mean(before.bytes_in), bytes)} series=${before.bytes_in} show=${byteRate} />
    <${Stat} name="Records in" value=${rate(mean(before.records_in))} series=${before.records_in} show=${countRate} /><${Stat} name="Bytes out" value=${rate(mean(before.bytes_out), bytes)} series=${before.bytes_out} show=${byteRate} /></dl>`;
}

export function NodeHistory({ node }) {
  return null;
}

export function GroupHistory({ group }) {
  return null;
}
