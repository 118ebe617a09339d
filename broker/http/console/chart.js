// A line chart with axes. The pointer or the arrow keys select a value. A point is { at: milliseconds, value, partial }.
import { html, useState } from './preact.js';

const MINUTE = 60000;
const DAY = 1440 * MINUTE;
const SPAN_MIN = 2 * MINUTE;
const TICK_MINUTES = [1, 2, 5, 10, 20, 30, 60, 120, 180, 360, 480, 720, 1440, 2880, 4320, 14400];
const MOVES = {
  ArrowLeft: -1,
  ArrowDown: -1,
  ArrowRight: 1,
  ArrowUp: 1,
  PageDown: -12,
  PageUp: 12,
  Home: -Infinity,
  End: Infinity,
};

const clock = (ms, timeStyle) => new Date(ms).toLocaleTimeString('en-GB', { timeStyle });
const day = (ms) => new Date(ms).toLocaleDateString('en-GB', { day: 'numeric', month: 'short' });
export const moment = (ms, timeStyle = 'medium') => `${day(ms)} ${clock(ms, timeStyle)}`;

// The top of the value axis: a round number whose half is round too.
function axisTop(highest) {
  const unit = 10 ** Math.floor(Math.log10(highest));
  return unit * [1, 2, 4, 6, 8, 10].find((factor) => factor * unit >= highest * (1 - 1e-9));
}

// Up to three round local times between two times, each with its lines of text. The first of each day has its date.
function timeTicks(from, to) {
  const step = MINUTE * (TICK_MINUTES.find((minutes) => to - from <= 3 * minutes * MINUTE) ?? TICK_MINUTES.at(-1));
  const offset = (at) => new Date(at).getTimezoneOffset() * MINUTE;
  const first = Math.floor((from - offset(from)) / step + 1) * step;
  const ticks = [first, first + step, first + 2 * step]
    .map((local) => local + offset(local + offset(from)))
    .filter((at) => at <= to);
  return ticks.map((at, index) => [
    at,
    step >= DAY ? [day(at)] : [clock(at, 'short'), ...(index && day(at) === day(ticks[index - 1]) ? [] : [day(at)])],
  ]);
}

const nearest = (points, at) =>
  points.reduce((best, point, index) => (Math.abs(point.at - at) < Math.abs(points[best].at - at) ? index : best), 0);

// An unknown value is a gap. Each part begins with a line of no length, so that a single value is a dot.
const line = (points, x, y) =>
  points
    .map(({ at, value }, index) => {
      if (value === null) return '';
      const position = `${x(at).toFixed(2)},${y(value).toFixed(2)}`;
      return index && points[index - 1].value !== null ? `L${position}` : `M${position}h0`;
    })
    .join('');

// A band from the previous point to each partial one.
const bands = (points, x) =>
  points
    .map(({ at, partial }, index) =>
      partial && index
        ? `M${x(points[index - 1].at).toFixed(2)},0H${x(at).toFixed(2)}V100H${x(points[index - 1].at).toFixed(2)}z`
        : '',
    )
    .join('');

// `show` formats a value. `least` is the lowest top of the value axis. `marks` are events: { at, tone, title }.
// A click or Enter calls `zoom` with the selected time. `none` is the text in place of a chart without values.
export function Chart({ points, label, show, least = 2, marks = [], zoom, none }) {
  const [selected, select] = useState(null); // a time, so that the selection stays on its value when new ones arrive
  const known = points.filter((point) => point.value !== null);
  if (known.length === 0) return html`<div class="chart none">${none}</div>`;
  const to = points.at(-1).at;
  const from = Math.min(points[0].at, to - SPAN_MIN);
  const top = axisTop(Math.max(least, ...known.map((point) => point.value)));
  const x = (at) => (100 * (at - from)) / (to - from);
  const y = (value) => 100 - (100 * value) / top;
  const index = selected === null ? points.length - 1 : nearest(points, selected);
  const { at, value, partial } = points[index];
  const shown = marks.filter((mark) => mark.at >= from).map((mark) => ({ ...mark, at: Math.min(mark.at, to) }));
  const near = new Set(shown.filter((mark) => Math.abs(x(mark.at) - x(at)) < 1.5).map((mark) => mark.title));
  const text = [
    `${value === null ? 'no value' : show(value)}${partial && value !== null ? ' (partial)' : ''} at ${moment(at)}`,
    ...[...near].slice(0, 3),
  ].join('\n');
  const timeOf = (event) => {
    const box = event.currentTarget.getBoundingClientRect();
    return from + ((to - from) * (event.clientX - box.left)) / box.width;
  };
  const point = (event) => select(timeOf(event));
  const press = (event) => {
    if (event.key === 'Escape') select(null);
    if (event.key === 'Enter' && zoom) {
      event.stopPropagation();
      zoom(at);
    }
    if (!(event.key in MOVES) || event.altKey || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    select(points[Math.max(0, Math.min(points.length - 1, index + MOVES[event.key]))].at);
  };
  const ticks = (tone) =>
    shown
      .filter((mark) => mark.tone === tone)
      .map((mark) => `M${x(mark.at).toFixed(2)},${tone === 'bad' ? '0V100' : '-12V-2'}`)
      .join('');
  return html`<div class="chart">
    <div class="values" aria-hidden="true">
      ${[top, top / 2, 0].map((tick) => html`<span>${show(tick).replace('.0 ', ' ')}</span>`)}
    </div>
    <div
      class="plot"
      tabindex="0"
      role="slider"
      aria-label=${`${label} over time`}
      aria-valuemin="0"
      aria-valuemax=${points.length - 1}
      aria-valuenow=${index}
      aria-valuetext=${text}
      onpointermove=${point}
      onpointerdown=${point}
      onpointerleave=${(event) => event.pointerType === 'mouse' && select(null)}
      onpointerup=${(event) => event.pointerType === 'mouse' && event.button === 0 && zoom?.(timeOf(event))}
      onKeyDown=${press}
      onFocus=${() => select((last) => last ?? to)}
      onBlur=${() => select(null)}
    >
      <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">
        <path class="partial" d=${bands(points, x)} />
        <path class="grid" d="M0,0H100M0,50H100M0,100H100" />
        ${['soft', 'good', 'warn', 'bad'].map((tone) => html`<path class=${`mark ${tone}`} d=${ticks(tone)} />`)}
        <path class="line" d=${line(points, x, y)} />
        ${selected !== null && html`<path class="cursor" d=${`M${x(at)},0V100`} />`}
        ${value !== null && html`<path class="dot" d=${`M${x(at)},${y(value)}h0`} />`}
      </svg>
      ${selected !== null && html`<span class="tip">${text}</span>`}
    </div>
    <div class="times" aria-hidden="true">
      ${timeTicks(from, to).map(
        ([tick, lines]) =>
          html`<span key=${tick} style=${{ left: `${Math.min(x(tick), 92)}%` }}>${lines.join('\n')}</span>`,
      )}
    </div>
  </div>`;
}
