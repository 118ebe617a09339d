// A line chart with axes. The pointer or the arrow keys select a value. A point is { at: milliseconds, value }.
import { html, useState } from './vendor/preact.js';

const MINUTE = 60000;
const SPAN_MIN = 2 * MINUTE;
const MOVES = { ArrowLeft: -1, ArrowDown: -1, ArrowRight: 1, ArrowUp: 1, PageDown: -12, PageUp: 12, Home: -Infinity, End: Infinity };

const clock = (ms, timeStyle) => new Date(ms).toLocaleTimeString('en-GB', { timeStyle });

// The top of the value axis: a round number whose half is round too.
function axisTop(highest) {
  const unit = 10 ** Math.floor(Math.log10(highest));
  return unit * [1, 2, 4, 6, 8, 10].find((factor) => factor * unit >= highest * (1 - 1e-9));
}

// Up to three whole minutes between two times.
function timeTicks(from, to) {
  const step = MINUTE * ([1, 2, 5].find((minutes) => to - from < 3 * minutes * MINUTE) ?? Math.ceil((to - from + 1) / (3 * MINUTE)));
  const first = Math.ceil(from / step) * step;
  return [first, first + step, first + 2 * step].filter((at) => at <= to);
}

const nearest = (points, at) => points.reduce((best, point, index) => (Math.abs(point.at - at) < Math.abs(points[best].at - at) ? index : best), 0);

// An unknown value is a gap. Each part begins with a line of no length, so that a single value is a dot.
const line = (points, x, y) => points.map(({ at, value }, index) => {
  if (value === null) return '';
  const position = `${x(at).toFixed(2)},${y(value).toFixed(2)}`;
  return index && points[index - 1].value !== null ? `L${position}` : `M${position}h0`;
}).join('');

// `show` formats a value. `least` is the lowest top of the value axis.
export function Chart({ points, label, show, least = 2 }) {
  const [selected, select] = useState(null); // a time, so that the selection stays on its value when new ones arrive
  const known = points.filter((point) => point.value !== null);
  if (known.length === 0) return html`<div class="chart none">No values yet</div>`;
  const to = points.at(-1).at;
  const from = Math.min(points[0].at, to - SPAN_MIN);
  const top = axisTop(Math.max(least, ...known.map((point) => point.value)));
  const x = (at) => (100 * (at - from)) / (to - from);
  const y = (value) => 100 - (100 * value) / top;
  const index = selected === null ? points.length - 1 : nearest(points, selected);
  const { at, value } = points[index];
  const text = `${value === null ? 'no value' : show(value)} at ${clock(at, 'medium')}`;
  const point = (event) => {
    const box = event.currentTarget.getBoundingClientRect();
    select(from + ((to - from) * (event.clientX - box.left)) / box.width);
  };
  const press = (event) => {
    if (event.key === 'Escape') select(null);
    if (!(event.key in MOVES) || event.altKey || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    select(points[Math.max(0, Math.min(points.length - 1, index + MOVES[event.key]))].at);
  };
  return html`<div class="chart">
    <div class="values" aria-hidden="true">${[top, top / 2, 0].map((tick) => html`<span>${show(tick).replace('.0 ', ' ')}</span>`)}</div>
    <div class="plot" tabindex="0" role="slider" aria-label=${`${label} over time`} aria-valuemin="0" aria-valuemax=${points.length - 1} aria-valuenow=${index} aria-valuetext=${text}
        onpointermove=${point} onpointerdown=${point} onpointerleave=${(event) => event.pointerType === 'mouse' && select(null)}
        onKeyDown=${press} onFocus=${() => select((last) => last ?? to)} onBlur=${() => select(null)}>
      <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">
        <path class="grid" d="M0,0H100M0,50H100M0,100H100" /><path class="line" d=${line(points, x, y)} />
        ${selected !== null && html`<path class="cursor" d=${`M${x(at)},0V100`} />`}
        ${value !== null && html`<path class="dot" d=${`M${x(at)},${y(value)}h0`} />`}</svg>
      ${selected !== null && html`<span class="tip">${text}</span>`}</div>
    <div class="times" aria-hidden="true">${timeTicks(from, to).map((tick) => html`<span key=${tick} style=${{ left: `${x(tick)}%` }}>${clock(tick, 'short')}</span>`)}</div></div>`;
}
